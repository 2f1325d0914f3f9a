package monitoring

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// series is a metric of one relay whose value grows by step with each scrape.
type series struct {
	name, labels string
	first, step  int64
}

var streaming = series{name: "outbox_relay_state", labels: `state="streaming"`, first: 1}

func raiseProblem(kind, effect string) series {
	return series{name: "outbox_relay_problems", labels: fmt.Sprintf("kind=%q, effect=%q", kind, effect), first: 1}
}

// incidents has the metrics that make each critical rule fire. OutboxRelayDown has its own test, since it is about the scrapes themselves.
var incidents = map[string][]series{
	"Restarting":       {streaming, {name: "process_start_time_seconds", step: 30}},
	"NotStreaming":     {{name: streaming.name, labels: streaming.labels}, {name: "process_start_time_seconds", step: 30}},
	"Halted":           {{name: "outbox_relay_trouble", labels: `reason="halted_stream"`, first: 1}, raiseProblem("halted", "blocks_all"), {name: streaming.name, labels: streaming.labels}},
	"NoProgress":       {streaming, {name: "outbox_relay_unrecorded_events", first: 5}, {name: "outbox_relay_events_recorded_total"}},
	"Blocked":          {streaming, raiseProblem("interrupted", "blocks_all")},
	"Late":             {streaming, raiseProblem("late", "delays_table")},
	"EventsMissing":    {raiseProblem("stream_gap", "loses")},
	"SafeWalSizeLow":   {{name: "outbox_relay_slot_safe_wal_bytes", first: 1}, {name: "outbox_relay_slot_retained_bytes", first: 9}},
	"WalRetained":      {{name: "outbox_relay_slot_retained_bytes", first: 11e9}},
	"SlotInDanger":     {{name: "outbox_relay_slot_wal_status", labels: `status="lost"`, first: 1}},
	"ForeignMessages":  {{name: "outbox_relay_foreign_messages_total", first: 1}},
	"BrokerForgot":     {{name: "outbox_relay_broker_forgot_total", first: 1}},
	"RestoreUnchecked": {raiseProblem("restore_unchecked", "notice")},
	"PhantomEvents":    {{name: "outbox_relay_phantom_events_total", first: 1}},
	"EventsSkipped":    {{name: "outbox_relay_skipped_total", labels: `reason="status"`, first: 1}, raiseProblem("skipped", "loses")},
}

// describeScrapes returns a test for promtool with a scrape every 30 s. The pattern repeats, and has an x for each scrape that fails.
// In the last ten minutes, the alert must fire without a break, and no other one at all.
func describeScrapes(pattern string, minutes int, metrics []series, alert string) string {
	var text strings.Builder
	fmt.Fprintf(&text, "- name: %q\n  interval: 30s\n  input_series:\n", alert+" "+pattern)
	for _, s := range append([]series{{name: "up", first: 1}, {name: "outbox_relay_outbox_info", labels: `slot="s", stream="E"`, first: 1}}, metrics...) {
		var values []string
		for i := range 2*minutes + 1 {
			switch {
			case pattern[i%len(pattern)] != 'x':
				values = append(values, fmt.Sprint(s.first+int64(i)*s.step))
			case s.name == "up":
				values = append(values, "0")
			default:
				values = append(values, "stale")
			}
		}
		fmt.Fprintf(&text, "  - {series: '%s{job=\"outbox-relay\", instance=\"a\", %s}', values: '%s'}\n", s.name, s.labels, strings.Join(values, " "))
	}
	var samples string
	if alert != "" {
		samples = fmt.Sprintf(`{labels: '{alertname="OutboxRelay%s"}', value: 20}`, alert)
	}
	const firing = `max by (alertname) (count_over_time(ALERTS{alertstate="firing"}[9m59s]))`
	fmt.Fprintf(&text, "  promql_expr_test:\n  - {eval_time: %dm, expr: '%s', exp_samples: [%s]}\n", minutes, firing, samples)
	return text.String()
}

const everyScrape = "evaluation_interval: 30s\ntests:\n"

func TestCriticalAlertsOutlastFailedScrapes(t *testing.T) {
	testenv.Full(t)
	cases := everyScrape
	for _, rule := range regexp.MustCompile(`(?s)- alert: OutboxRelay(\w+).*?severity: (\w+)`).FindAllStringSubmatch(read(t, rules+"alerts.yml"), -1) {
		name := rule[1]
		if rule[2] != "critical" || name == "Down" {
			continue
		}
		if incidents[name] == nil {
			t.Errorf("%s is critical, and has no incident", name)
		}
		cases += describeScrapes(".x....xxx....", 20, incidents[name], name)
	}
	testRules(t, cases)
}

func TestRelayThatIsRarelyUpPages(t *testing.T) {
	testenv.Full(t)
	testRules(t, everyScrape+describeScrapes("x", 20, nil, "Down")+describeScrapes("xxx.", 20, []series{streaming}, "Restarting"))
}

// A scrape that failed an hour ago doesn't make an old count look new.
func TestFailedScrapesAloneRaiseNoAlert(t *testing.T) {
	testenv.Full(t)
	metrics := []series{streaming, {name: "process_start_time_seconds"}, {name: "outbox_relay_events_parked_total", first: 1},
		{name: "outbox_relay_skipped_total", first: 1}, {name: "outbox_relay_sessions_lost_total", first: 9}}
	for _, name := range []string{"ForeignMessages", "BrokerForgot", "PhantomEvents"} {
		metrics = append(metrics, incidents[name]...)
	}
	testRules(t, everyScrape+describeScrapes(".x....xxx....", 75, metrics, ""))
}
