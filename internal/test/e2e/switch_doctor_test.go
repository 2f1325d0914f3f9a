package e2e

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The poller has marked every row, and writes more than the marker.
func TestDoctorFindsRefusedMarkWithoutPendingRow(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `alter table box add worker text, add tries int not null default 0, add created timestamp default now(), alter payload drop default`,
		"STATUS_FAILED=Bad")
	g.migrate()
	for _, rows := range []string{`select`, `insert into box (state, sent, worker, tries, n, payload) values ('Sent', now(), 'w', 1, 1, '{}')`} {
		g.exec(rows)
		for condition, isRefused := range map[string]bool{
			`state <> 'Sent' or worker is not null`:  true,
			`(sent is null) = (tries = 0)`:           true,
			`state <> 'Bad' or worker is not null`:   true,
			`state <> 'Sent' or payload is not null`: false,
			`sent is null or created is not null`:    false,
			`state <> '' and n is not null`:          false,
		} {
			g.exec(`alter table box drop constraint if exists rule, add constraint rule check (` + condition + `)`)
			if isRefused {
				g.expect(1, "constraint rule", "doctor --json")
			} else {
				g.expect(0, "", "doctor")
			}
		}
	}
}

func TestDoctorAcceptsStreamOfPoller(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, "", "SUBJECT=events.a.b")
	g.migrate()
	g.declareStream(jetstream.StreamConfig{})
	g.publishAsPoller(`select 'events.a.b', '{}', null::json`)
	const accepted = "no relay has published there yet"
	g.expect(0, accepted, "doctor --json")
	g.must(g.stream().Purge(t.Context())) // like an emptied work queue
	g.expect(0, accepted, "doctor --json")
}

// A trigger fills the payload of new rows, and the user has forgotten the pending ones.
func TestDoctorWarnsOfEmptyBodiesBeforeFirstStart(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `insert into box (payload) values (null)`)
	g.migrate()
	g.expect(0, "get an empty body", "doctor --json")
	g.exec(`update box set state = 'Sent'`)
	if said := g.expect(0, "", "doctor --json"); strings.Contains(said, "empty body") {
		t.Errorf("doctor warns of a published row:\n%s", said)
	}
}

// A poller gives a row a status of its own while it sends it. After the relay's first start, such a row is stuck.
func TestDoctorAcceptsClaimedRowBeforeFirstStart(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `insert into box (state) values ('Busy')`)
	g.migrate()
	g.expect(0, "if your poller has claimed them", "doctor --json")
	g.streaming()
	g.expect(1, "'Busy'", "doctor --json")
}
