package e2e

import (
	"slices"
	"testing"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// The row of a lost message is marked already, so no backfill would find it. The relay must wait for its table, also after a restart.
func TestForgottenMessageOfUnusableTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, follow := range []string{"inserts", "rows"} {
		t.Run(follow, func(t *testing.T) {
			if follow != "inserts" {
				testenv.Full(t)
			}
			f := setupFollowed(t, "second table", "CONFIRM_DELAY=1h", noWindow, "FOLLOW="+follow, "COLUMN_DUE_AT=")
			f.loseSecondMessage()
			f.run(`alter table box2 rename payload to body; insert into box (id, payload) values (1, 'other table')`)
			r := f.start()
			r.WaitLog(problem.EventAwaitsTable.Message)
			requireLeaves(t, r)
			f.start().WaitLog(problem.EventAwaitsTable.Message)

			f.run(`alter table box2 rename body to payload`)
			f.upsert(3, "later")
			f.awaitRows(3, "box2 where sent is not null")
			var got []string
			for _, m := range f.messages() {
				got = append(got, string(m.Data))
			}
			if want := []string{"kept", "forgotten", "other table", "later"}; !slices.Equal(got, want) {
				t.Errorf("the stream has %q, want %q", got, want)
			}
		})
	}
}

// loseSecondMessage publishes two rows of box2, stops the relay, and makes the stream lose the second message.
func (f followed) loseSecondMessage() {
	f.Helper()
	broker := &forgetful{bundle: f.bundle}
	r := f.streaming()
	f.upsert(1, "kept")
	f.awaitRows(1, "box2 where sent is not null")
	broker.save()
	f.upsert(2, "forgotten")
	f.awaitRows(2, "box2 where sent is not null")
	requireLeaves(f, r)
	broker.cutPower()
}

func TestLostMessageOfADeletedRowMayDiffer(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "delete", "CONFIRM_DELAY=1h", noWindow)
	broker := &forgetful{bundle: f.bundle}
	r := f.streaming()
	f.upsert(1, "kept")
	f.awaitRows(0, "box")
	broker.save()
	f.run(`insert into {} (id, payload) values (2, 'draft'); update {} set payload = 'final'`)
	f.awaitRows(0, "box")
	requireLeaves(t, r)
	broker.cutPower()
	r = f.streaming()
	testenv.Eventually(t, "the message again", func() bool { return f.last() == 2 })
	r.WaitLog("may differ")
	requireWords(t, r.Logs(), "ids=[2]")
	requireNotLogged(t, r, problem.RowsGone.Message, problem.OtherMarks.Message)
	if got := string(f.messages()[1].Data); got != "draft" {
		t.Errorf("the message has %q, want the insert", got)
	}
}

// An emitted event has no row, so no backfill would find it either.
func TestEmittedEventWaitsForItsUnusableTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 1)
	requireLeaves(t, b.streaming())
	b.exec(`select tenant_1.outbox_emit('order', 'created', 'emitted'::text)`)
	b.exec(`alter table tenant_1.events rename payload to body`)
	b.start().WaitLog(problem.EventAwaitsTable.Message)
	b.exec(`alter table tenant_1.events rename body to payload`)
	testenv.Eventually(t, "the emitted event", func() bool {
		return slices.ContainsFunc(b.messages(), func(m message) bool { return string(m.Data) == "emitted" })
	})
}
