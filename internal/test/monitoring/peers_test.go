package monitoring

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// All of these outboxes have the same job, slot and stream.
const (
	ours          = `outbox="ours",server="first"`
	oursElsewhere = `outbox="ours",server="second"` // a clone, or our server after a restart
	theirs        = `outbox="theirs",server="first"`
	noIdentity    = ""
)

const (
	sessionFails = `outbox_relay_problems{kind="session_failed",effect="blocks_all"}`
	interrupted  = `outbox_relay_problems{kind="interrupted",effect="blocks_all"}`
	isLate       = `outbox_relay_problems{kind="late",effect="delays_table"}`
	awaitsLock   = `outbox_relay_problems{kind="table_locked",effect="notice"}`
	hasHalted    = `outbox_relay_trouble{reason="halted_stream"}`
	slotInDanger = `outbox_relay_slot_wal_status{status="unreserved"}`
	hasEvent     = `outbox_relay_unrecorded_events`
)

// relayIn returns the metrics of a relay in a state. The raised series have the value 1.
func relayIn(state, identity string, raised ...string) scraped {
	metrics := scraped{`outbox_relay_outbox_info{slot="s",stream="E"}`: "1", `outbox_relay_events_recorded_total`: "0",
		`outbox_relay_state{state="streaming"}`: "0", `outbox_relay_state{state="standby"}`: "0"}
	if identity != noIdentity {
		metrics[`outbox_relay_identity_info{slot="s",stream="E",`+identity+`}`] = "1"
	}
	for _, key := range append(raised, fmt.Sprintf(`outbox_relay_state{state=%q}`, state)) {
		metrics[key] = "1"
	}
	return metrics
}

func TestOneOutagePagesOnce(t *testing.T) {
	testenv.Full(t)
	active := relayIn("streaming", ours)
	spare := relayIn("standby", ours)
	failing := relayIn("starting", ours, sessionFails)
	halted := relayIn("halted", ours, hasHalted)
	oldActive := relayIn("streaming", noIdentity)
	oldSpare := relayIn("standby", noIdentity)
	neighbour := relayIn("streaming", theirs)
	elsewhere := relayIn("streaming", oursElsewhere)
	pair := targets{"a": active, "b": spare}
	for name, c := range map[string]struct {
		states []targets
		pages  []string
	}{
		"the spare stops":                {states: []targets{pair, {"a": active, "b": nil}}},
		"the spare halts":                {states: []targets{pair, {"a": active, "b": halted}}},
		"the spare can't connect":        {states: []targets{pair, {"a": active, "b": failing}}},
		"takeover, and then a restart":   {states: []targets{pair, {"a": nil, "b": active}, {"a": nil, "b": elsewhere}}},
		"an old spare stops":             {states: []targets{{"a": active, "b": oldSpare}, {"a": active, "b": nil}}},
		"an old relay's spare stops":     {states: []targets{{"a": oldActive, "b": spare}, {"a": oldActive, "b": nil}}},
		"a mark waits for a lock":        {states: []targets{{"a": relayIn("streaming", ours, awaitsLock, hasEvent)}}},
		"events wait for a lock":         {[]targets{{"a": relayIn("streaming", ours, awaitsLock, hasEvent, isLate), "b": spare}}, []string{"Late"}},
		"both stop":                      {[]targets{pair, {"a": nil, "b": nil}}, []string{"Down"}},
		"both old ones stop":             {[]targets{{"a": oldActive, "b": oldSpare}, {"a": nil, "b": nil}}, []string{"Down"}},
		"both halt":                      {[]targets{pair, {"a": halted, "b": halted}}, []string{"Halted"}},
		"Postgres is down":               {[]targets{pair, {"a": failing, "b": failing}}, []string{"NotStreaming"}},
		"the spare doesn't take over":    {[]targets{pair, {"a": nil, "b": spare}}, []string{"Down"}},
		"only a stopped spare is left":   {[]targets{pair, {"b": nil, "c": neighbour}}, []string{"Down"}},
		"stopped spare, Postgres down":   {[]targets{pair, {"a": active, "b": nil}, {"a": failing, "b": nil}}, []string{"NotStreaming"}},
		"stopped spare, NATS down":       {[]targets{pair, {"a": relayIn("streaming", ours, interrupted, isLate), "b": nil}}, []string{"Blocked"}},
		"down next to another outbox":    {[]targets{pair, {"a": nil, "b": nil, "c": neighbour}}, []string{"Down"}},
		"down next to a clone":           {[]targets{pair, {"a": nil, "b": nil, "c": elsewhere}}, []string{"Down"}},
		"failing next to another outbox": {[]targets{{"a": failing, "c": neighbour}}, []string{"NotStreaming"}},
		"never connected":                {[]targets{{"a": relayIn("starting", noIdentity), "c": oldActive}}, []string{"NotStreaming"}},
		"an old active relay stops":      {[]targets{{"a": oldActive, "c": oldActive}, {"a": nil, "c": oldActive}}, []string{"Down"}},
		"never scraped":                  {[]targets{{"a": nil, "c": active}}, []string{"Down"}},
		"both see the slot in danger": {[]targets{{"a": relayIn("streaming", ours, slotInDanger), "b": relayIn("standby", ours, slotInDanger)}},
			[]string{"SlotInDanger"}},
		"only the spare sees that": {[]targets{pair, {"a": nil, "b": relayIn("standby", ours, slotInDanger)}}, []string{"Down", "SlotInDanger"}},
	} {
		t.Run(name, func(t *testing.T) {
			var history timeline
			for _, state := range c.states {
				history = history.hold(15*time.Minute, state)
			}
			testRules(t, everyScrape+history.describe(name)+expectPages(history.end(), c.pages...))
		})
	}
}

// Each relay is streaming at some scrapes, which must not mute the other for good.
func TestRelaysThatCrashByTurnsPageOnce(t *testing.T) {
	testenv.Full(t)
	var history timeline
	for i := range 40 {
		states := []scraped{relayIn("streaming", ours), relayIn("standby", ours), nil, relayIn("starting", ours)}
		for _, metrics := range states {
			if metrics != nil {
				metrics["process_start_time_seconds"] = fmt.Sprint(i)
			}
		}
		history = append(history, targets{"a": states[i%len(states)], "b": states[(i+1)%len(states)]})
	}
	testRules(t, everyScrape+history.describe("by turns")+expectPages(history.end(), "Restarting"))
}

func TestStoppedSpareIsRememberedForHours(t *testing.T) {
	testenv.Full(t)
	active := relayIn("streaming", ours)
	history := timeline{{"a": active, "b": relayIn("standby", ours)}}.hold(3*time.Hour, targets{"a": active, "b": nil})
	testRules(t, everyScrape+history.describe("hours")+expectPages(history.end()))
}

const expectCount = "  - {eval_time: %s, expr: 'count(%s) or vector(0)', exp_samples: [{labels: '{}', value: %d}]}\n"

// Copies of the rules are evaluated at different times, at which different relays were scraped last.
func TestSlotSpeakerDoesNotDependOnScrapeTimes(t *testing.T) {
	testenv.Full(t)
	const isReserved = `outbox_relay_slot_wal_status{status="reserved"}`
	active := relayIn("streaming", ours, isReserved)
	spare := relayIn("standby", ours, isReserved)
	notScraped := func(metrics scraped) scraped {
		gaps := scraped{}
		for key := range metrics {
			gaps[key] = "_"
		}
		return gaps
	}
	history := timeline{{"a": active, "b": spare}, {"a": active, "b": notScraped(spare)}, {"a": notScraped(active), "b": spare}}
	testRules(t, everyScrape+history.describe("scraped by turns")+
		fmt.Sprintf(expectCount, history.end(), "max_over_time(outbox_relay:muted_for_slot:info[1h])", 1))
}

func TestTargetsHaveTheirOwnLabels(t *testing.T) {
	testenv.Full(t)
	onHost := func(host string, metrics scraped) scraped {
		labelled := scraped{}
		exported := strings.NewReplacer("server=", "exported_server=", "outbox=", "exported_outbox=")
		for key, value := range metrics {
			labelled[strings.Replace(exported.Replace(key), "{", `{outbox="orders",server="`+host+`",`, 1)] = value
		}
		return labelled
	}
	const missing = `ALERTS{alertname="OutboxRelayStandbyMissing",alertstate="firing"}`
	for _, identity := range []string{ours, noIdentity} {
		active := onHost("one", relayIn("streaming", identity))
		both := timeline{}.hold(15*time.Minute, targets{"a": active, "b": onHost("two", relayIn("standby", identity))})
		history := both.hold(15*time.Minute, targets{"a": active, "b": nil})
		testRules(t, everyScrape+history.describe("the spare stops")+expectPages(history.end())+
			fmt.Sprintf(expectCount, both.end(), missing, 0)+fmt.Sprintf(expectCount, history.end(), missing, 1))
	}
}
