package chaos

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

// These faults restart the relays with another setting, and follow the remedy if they refuse it.

const everything = relay | postgres | broker | stream | links

var settingFaults = []fault{
	{name: "stopped, and started with another setting", on: everything, weight: 2, strike: func(s *season) injury {
		return s.changeSetting(s.stopRelays)
	}},
	{name: "killed, and started with another setting", on: everything, weight: 2, slow: true, strike: func(s *season) injury {
		return s.changeSetting(s.crashRelays)
	}},
}

// setting is a change of the relays' variables.
type setting struct {
	// variables has the new values. An empty one unsets its variable.
	variables map[string]string
	// isRefused is true if a start must refuse, because it would publish old rows.
	isRefused bool
}

// drawSetting returns a change that fits the season. Those that a relay accepts change nothing that the checker judges.
func (s *season) drawSetting() setting {
	all := []setting{{variables: s.seats[0].drawHeader()}}
	if s.shape != nil && s.shape.variables["OUTBOX_COLUMN_STATUS"] != "" {
		pending := "waiting"
		if s.seats[0].env["OUTBOX_STATUS_PENDING"] == pending {
			pending = "waiting,postponed"
		}
		all = append(all, setting{variables: map[string]string{"OUTBOX_STATUS_PENDING": pending}})
	}
	if s.due {
		all = append(all, setting{variables: map[string]string{"OUTBOX_COLUMN_DUE_AT": ""}, isRefused: true})
	}
	if s.rows && s.shape != nil && s.after == "mark" {
		all = append(all, setting{isRefused: true, variables: map[string]string{"OUTBOX_COLUMN_PUBLISHED_AT": "never_set_at",
			"OUTBOX_COLUMN_STATUS": "", "OUTBOX_STATUS_PENDING": "", "OUTBOX_STATUS_PUBLISHED": "", "OUTBOX_STATUS_FAILED": ""}})
	}
	return all[s.random.IntN(len(all))]
}

// drawHeader returns a constant header that the seat doesn't have yet. It gives every row another version.
func (st *seat) drawHeader() map[string]string {
	return map[string]string{"OUTBOX_HEADER_COLUMNS": fmt.Sprintf("'%d':release", st.season.random.Uint64())}
}

// changeSetting ends the relays, and starts them with another setting.
//
// The version of a row that was edited before it was sent can't be compared after a change, and the row may then repeat: see
// docs/changing-settings.md. So with rows, the writers pause until all earlier rows are marked.
func (s *season) changeSetting(end func()) injury {
	s.Helper()
	change := s.drawSetting()
	if column := change.variables["OUTBOX_COLUMN_PUBLISHED_AT"]; column != "" && s.seasoned {
		// Without this grant, the relay would refuse to start for lack of a privilege, before it looks at old rows.
		s.exec(fmt.Sprintf(`grant select (%[1]s), update (%[1]s) on %[2]s to %[3]s`, column, strings.Join(s.tables(), ", "), testenv.RelayName))
	}
	if s.rows {
		defer s.writers.pause()()
		s.awaitMarkedRows()
	}
	end()
	former := s.seats[0].applyVariables(change.variables)
	s.seats[0].start()
	switch refusal := s.awaitStartOrRefusal(); {
	case change.isRefused:
		s.requireRefusal(refusal, "restore the former")
		s.seats[0].applyVariables(former)
		return injury{mend: s.startRelays}
	case refusal != "":
		s.requireRefusal(refusal, "start once with the former variables")
		s.runOnceWith(former)
		s.seats[0].applyVariables(change.variables)
		s.seats[0].start()
	}
	for _, spare := range s.seats[1:] {
		spare.applyVariables(change.variables)
		spare.start()
	}
	return injury{}
}

// awaitMarkedRows waits until all rows that are due are marked. With due times, it first adds one that never falls due.
func (s *season) awaitMarkedRows() {
	s.Helper()
	if s.due {
		s.once(func(ctx context.Context, conn *pgx.Conn) error {
			e := &editor{plan: s.plan, random: s.random}
			_, err := e.insert(ctx, conn, s.tables()[0], fmt.Sprintf("clock_timestamp() + interval '%d s'", int(farSchedule.Seconds())))
			return err
		})
	}
	id := s.insertMarker()
	s.awaitArrival(id, true)
	s.await("the rows to be marked", func() bool {
		return !ask[bool](s, `select exists (select from events where id = $1 and `+s.marker().isPending+`)
			or exists (select from outbox_relay_leftovers where waiting)`, id)
	})
}

// crashRelays kills the relays. With rows, it first provides unrecorded events, and edits their rows.
func (s *season) crashRelays() {
	if s.rows {
		s.editWhileUnmarked(func() { s.killUnrecorded() })
	} else {
		s.killRelays()
	}
}

func (s *season) startRelays() {
	for _, st := range s.seats {
		st.start()
	}
}

// applyVariables changes the variables of the seat's next start, and returns their former values.
func (st *seat) applyVariables(variables map[string]string) (former map[string]string) {
	former = map[string]string{}
	for name, value := range variables {
		former[name] = st.env[name]
		st.env[name] = value
	}
	return former
}

// awaitStartOrRefusal returns the log of the first seat's relay if that ends, and an empty string once it publishes.
func (s *season) awaitStartOrRefusal() string {
	s.Helper()
	first := s.seats[0]
	testenv.EventuallyWithin(s.T, recovery, "the relay to start or to refuse", func() bool { return !first.relay.Running() || first.streaming() })
	if first.relay.Running() {
		return ""
	}
	return first.relay.Logs()
}

func (s *season) requireRefusal(log, remedy string) {
	s.Helper()
	if !strings.Contains(log, remedy) {
		s.Fatalf("want a refusal with the remedy %q, got: %s", remedy, cmp.Or(log, "the relay has started"))
	}
	s.Logf("the relay has refused: %s", remedy)
}

// runOnceWith follows the remedy of a relay that can't match its predecessor's messages.
func (s *season) runOnceWith(former map[string]string) {
	s.Helper()
	first := s.seats[0]
	first.applyVariables(former)
	first.start()
	if refusal := s.awaitStartOrRefusal(); refusal != "" {
		s.Fatalf("the relay also refuses the former variables: %s", refusal)
	}
	if command := testenv.StartProgram(s.T, s.relay.program, first.env, "wait"); command.Wait(recovery) != 0 {
		s.Logf("wait has failed: %s", command.Logs())
	}
	first.terminate()
}
