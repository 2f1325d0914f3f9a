package checkpoint_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// bundle is a migrated database with a connection of the application.
type bundle struct {
	*testing.T
	url   string
	sql   *pgx.Conn
	table outbox.Table // of the relays
}

func setup(t *testing.T) *bundle {
	t.Helper()
	return setupOn(t, testenv.Postgres(t))
}

func setupOn(t *testing.T, cluster *pgserver.Cluster) *bundle {
	t.Helper()
	b := &bundle{T: t, url: testenv.SeasonedDatabase(t, cluster),
		table: outbox.Table{Schema: "public", Name: "events", Slot: "slot", Mode: outbox.Mark}}
	b.sql = b.connect("application")
	return b
}

func (b *bundle) must(err error) {
	if err != nil {
		b.Helper()
		b.Fatal(err)
	}
}

func (b *bundle) connect(name string) *pgx.Conn {
	b.Helper()
	config, err := pgx.ParseConfig(b.url)
	b.must(err)
	config.RuntimeParams["application_name"] = name
	conn, err := pgx.ConnectConfig(b.Context(), config)
	b.must(err)
	b.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

func (b *bundle) exec(sql string, args ...any) {
	b.Helper()
	_, err := b.sql.Exec(b.Context(), sql, args...)
	b.must(err)
}

// text returns a query's only value.
func (b *bundle) text(sql string, args ...any) string {
	b.Helper()
	var text string
	b.must(b.sql.QueryRow(b.Context(), sql, args...).Scan(&text))
	return text
}

// advance moves the checkpoint, with no outcomes.
func advance(ctx context.Context, s *checkpoint.Store, a checkpoint.Advance) error {
	_, err := s.Advance(ctx, a, checkpoint.Outcomes{})
	return err
}

// relay is a store with its own connection.
func (b *bundle) relay(name string) (*checkpoint.Store, *pgx.Conn) {
	b.Helper()
	conn := b.connect(name)
	return checkpoint.NewStore(conn, b.table), conn
}

var first = record.Checkpoint{Phase: record.Streaming, SystemID: "7", Timeline: 3, Stream: "EVENTS", Sequence: 40,
	StreamCreated: time.Date(2026, 1, 2, 3, 4, 5, 678901000, time.UTC)}

// begun is a store that has created, claimed and begun.
func (b *bundle) begun(name string) (*checkpoint.Store, *pgx.Conn) {
	b.Helper()
	s, conn := b.relay(name)
	b.must(s.Create(b.Context(), first))
	cp, err := s.Claim(b.Context())
	b.must(err)
	cp.Position, cp.Confirmed, cp.Bound = event.Position{Commit: 100}, 100, 65536
	b.must(s.Begin(b.Context(), cp))
	return s, conn
}

// whole shows all that a relay may change: rows, checkpoint, leftovers.
func (b *bundle) whole() string {
	b.Helper()
	return b.text(`select concat_ws(E'\n',
		(select string_agg(concat_ws(' ', id, status, published_at, failed_at, failed_reasons, failed_attempts), E'\n' order by id) from events),
		(select string_agg((c)::text, E'\n') from (select slot, phase, commit_lsn, ordinal, confirmed_lsn, stream_sequence, message_id from outbox_relay_checkpoints order by slot) c),
		(select string_agg((l)::text, E'\n' order by id) from outbox_relay_leftovers l))`)
}

// waits reports whether the connection's backend waits for a lock.
func (b *bundle) waits(conn *pgx.Conn) bool {
	return b.text(`select (count(*) = 1)::text from pg_stat_activity where pid = $1 and wait_event_type = 'Lock'`,
		conn.PgConn().PID()) == "true"
}

// written is what a relay has written of a checkpoint, besides its row's format and time.
func written(c record.Checkpoint) record.Checkpoint {
	c.StreamCreated, c.Format, c.UpdatedAt = c.StreamCreated.UTC(), 0, time.Time{}
	return c
}

func TestStoreKeepsACheckpoint(t *testing.T) {
	t.Parallel()
	b := setup(t)
	ctx := t.Context()
	s, _ := b.relay("relay")
	if _, err := s.Read(ctx); !errors.Is(err, checkpoint.ErrNone) {
		t.Errorf("read: %v, want ErrNone", err)
	}
	if _, err := s.Claim(ctx); !errors.Is(err, checkpoint.ErrNone) {
		t.Errorf("claim: %v, want ErrNone", err)
	}
	want := first
	want.Phase = record.Creating
	require := func(step string) {
		t.Helper()
		got, err := s.Read(ctx)
		b.must(err)
		if got = written(got); got != want {
			t.Fatalf("after %s\n%+v, want\n%+v", step, got, want)
		}
	}
	b.must(s.Create(ctx, first))
	require("create")
	changed := first
	changed.Stream = "OTHER"
	b.must(s.Create(ctx, changed))
	require("creating again")

	got, err := s.Claim(ctx)
	b.must(err)
	if got = written(got); got != want {
		t.Fatalf("claimed %+v, want %+v", got, want)
	}
	want.Phase, want.Timeline, want.Confirmed = record.Streaming, 4, 0x1_00000010
	want.Position = event.Position{Commit: 0xFFFFFFFF_00000001, Ordinal: 9}
	want.Bound, want.Publication = 65536, "a fingerprint"
	b.must(s.Begin(ctx, want))
	require("begin")

	want.Position.Ordinal, want.Sequence, want.MessageID = 12, 44, "e4"
	b.must(advance(ctx, s, checkpoint.Advance{Position: want.Position, Sequence: 44, MessageID: new("e4"), Confirm: 0x1_00000009}))
	require("an advance that confirms less") // C never goes back
	want.Sequence, want.Confirmed = 46, 0x1_00000020
	b.must(advance(ctx, s, checkpoint.Advance{Position: want.Position, Sequence: 46, Confirm: 0x1_00000020}))
	require("an advance without an id")
	want.Sequence, want.MessageID = 47, ""
	b.must(advance(ctx, s, checkpoint.Advance{Position: want.Position, Sequence: 47, MessageID: new(""), Confirm: 0x1_00000020}))
	require("an advance to a message of others, which has no id")
	err = advance(ctx, s, checkpoint.Advance{Position: event.Position{Commit: want.Position.Commit, Ordinal: 11}, Sequence: 47})
	if !errors.Is(err, checkpoint.ErrSuperseded) {
		t.Errorf("an advance backwards: %v, want ErrSuperseded", err)
	}
	require("an advance backwards")

	want.Foreign = true
	b.must(s.NoteForeign(ctx))
	require("a foreign message")
	want.Bound = 0
	b.must(s.MarkCleanStop(ctx))
	require("settle")
	want.Foreign, want.Bound = false, 5
	b.must(s.Begin(ctx, want))
	want.Foreign = true
	require("a begin that knows of no foreign message") // once seen, for ever

	b.exec(`update outbox_relay_checkpoints set format = 3`)
	if _, err := s.Read(ctx); err == nil || !strings.Contains(err.Error(), "format is 3") {
		t.Errorf("a newer format: %v", err)
	}
}

// outcomes of events with these ids: the first is stored, the rest are parked.
func outcomes(ids ...string) checkpoint.Outcomes {
	items := []tracker.Item{{ID: []byte(ids[0]), Outcome: tracker.Stored, Sequence: 41}}
	for _, id := range ids[1:] {
		items = append(items, tracker.Item{ID: []byte(id), Outcome: tracker.Parked,
			Rejected: &tracker.Rejected{Event: event.Event{ID: []byte(id)}, Reason: "a reason"}})
	}
	return checkpoint.Outcomes{Items: items}
}

// rows inserts three events and adds an id that has no row.
func (b *bundle) rows() []string {
	b.Helper()
	rows, err := b.sql.Query(b.Context(), `insert into events (aggregate_type, event_type, payload)
		select 'order', 'created', '{}' from generate_series(1, 3) returning id`)
	b.must(err)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[string])
	b.must(err)
	return append(ids, "absent")
}

var step = checkpoint.Advance{Position: event.Position{Commit: 200, Ordinal: 2}, Sequence: 41, MessageID: new("m"), Confirm: 210}

// A relay that was superseded records nothing: not the checkpoint, not a row's
// outcome, not a leftover, whether the row is free, locked or gone.
func TestZombieRecordsNothing(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for _, mode := range []outbox.Mode{outbox.Mark, outbox.Delete} {
		t.Run(string(mode), func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			b.table.Mode = mode
			ids := b.rows()
			zombie, _ := b.begun("zombie")
			successor, _ := b.relay("successor")
			_, err := successor.Claim(t.Context())
			b.must(err)

			application := b.connect("locks a row")
			_, err = application.Exec(t.Context(), "begin")
			b.must(err)
			_, err = application.Exec(t.Context(), "select from events where id = $1 for update", ids[2])
			b.must(err)

			before := b.whole()
			_, advanced := zombie.Advance(t.Context(), step, outcomes(ids...))
			_, recorded := zombie.Record(t.Context(), outcomes(ids...))
			_, held := zombie.Record(t.Context(), checkpoint.Outcomes{Items: outcomes(ids...).Items, AsLeftovers: checkpoint.Tables{"": true}})
			_, _, written := zombie.WriteLeftovers(t.Context(), []checkpoint.Leftover{{ID: ids[0], Outcome: "published"}})
			for name, err := range map[string]error{
				"advance":         advanced,
				"begin":           zombie.Begin(t.Context(), first),
				"settle":          zombie.MarkCleanStop(t.Context()),
				"note of foreign": zombie.NoteForeign(t.Context()),
				"note of marks":   zombie.NoteMarkedByOthers(t.Context()),
				"record":          recorded,
				"hold":            held,
				"write leftovers": written,
			} {
				if !errors.Is(err, checkpoint.ErrSuperseded) {
					t.Errorf("%s: %v, want ErrSuperseded", name, err)
				} else if strings.Contains(err.Error(), "publisher") {
					t.Errorf("%s: the successor is taken for another publisher: %v", name, err)
				}
			}
			if after := b.whole(); after != before {
				t.Errorf("the zombie changed\n%s\nto\n%s", before, after)
			}

			got, err := successor.Advance(t.Context(), step, outcomes(ids...))
			b.must(err)
			if got.Published != 1 || got.Failed != 1 || got.FailedLocked != 1 || got.Kept != 1 {
				t.Errorf("the successor recorded %+v", got)
			}
		})
	}
}

// The zombie's statement is under way when a successor claims: it waits for the
// claim, or was frozen before it came to the checkpoint, and ends only after
// the claim's commit. Where the claim is rolled back, it counts.
func TestAdvanceAcrossAClaim(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for _, c := range []struct {
		name   string
		frozen bool
		ends   string
		want   error
	}{
		{"waits for a claim that commits", false, "commit", checkpoint.ErrSuperseded},
		{"waits for a claim that is rolled back", false, "rollback", nil},
		{"frozen, and the claim commits", true, "commit", checkpoint.ErrSuperseded},
		{"frozen, and the claim is rolled back", true, "rollback", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			ids := b.rows()
			zombie, conn := b.begun("zombie")
			b.exec(`create function wait_frozen() returns trigger language plpgsql as
				'begin perform pg_advisory_xact_lock_shared(42); return null; end'`)
			b.exec(`create trigger frozen before update on outbox_relay_checkpoints for each statement
				when (current_setting('application_name') = 'zombie') execute function wait_frozen()`)
			claim, err := b.connect("successor").Begin(t.Context())
			b.must(err)
			successor := checkpoint.NewStore(claim.Conn(), b.table)
			if c.frozen {
				b.exec("select pg_advisory_lock(42)")
			} else {
				_, err := successor.Claim(t.Context())
				b.must(err)
			}

			before := b.whole()
			done := make(chan error, 1)
			var recorded checkpoint.Recorded
			go func() {
				var err error
				recorded, err = zombie.Advance(t.Context(), step, outcomes(ids...))
				done <- err
			}()
			testenv.Eventually(t, "the zombie's statement to wait", func() bool { return b.waits(conn) })
			if c.frozen {
				_, err := successor.Claim(t.Context())
				b.must(err)
			}
			_, err = claim.Conn().Exec(t.Context(), c.ends)
			b.must(err)
			if c.frozen {
				b.exec("select pg_advisory_unlock(42)")
			}

			if err := <-done; !errors.Is(err, c.want) {
				t.Fatalf("advance: %v, want %v", err, c.want)
			}
			after := b.whole()
			switch {
			case c.want != nil && after != before:
				t.Errorf("the zombie changed\n%s\nto\n%s", before, after)
			case c.want == nil && (recorded.Published != 1 || after == before):
				t.Errorf("recorded %+v:\n%s", recorded, after)
			}
		})
	}
}

// A claim that comes while the checkpoint moves waits, and reads where it went:
// no event is between the two.
func TestClaimSeesWhatWasRecorded(t *testing.T) {
	t.Parallel()
	b := setup(t)
	ids := b.rows()
	old, oldConn := b.begun("old")
	b.exec(`create function wait_frozen() returns trigger language plpgsql as
		'begin perform pg_advisory_xact_lock_shared(43); return null; end';
		create trigger frozen after update on outbox_relay_checkpoints for each row
			when (new.epoch = old.epoch) execute function wait_frozen();
		select pg_advisory_lock(43)`)
	advanced := make(chan error, 1)
	again := func() error {
		_, err := old.Advance(t.Context(), step, outcomes(ids...))
		return err
	}
	go func() { advanced <- again() }()
	testenv.Eventually(t, "the advance to be frozen", func() bool { return b.waits(oldConn) })

	successor, conn := b.relay("successor")
	type claim struct {
		record.Checkpoint
		error
	}
	claimed := make(chan claim, 1)
	go func() {
		cp, err := successor.Claim(t.Context())
		claimed <- claim{cp, err}
	}()
	testenv.Eventually(t, "the claim to wait", func() bool { return b.waits(conn) })
	b.exec("select pg_advisory_unlock(43)")
	b.must(<-advanced)
	got := <-claimed
	b.must(got.error)
	if got.Position != step.Position || got.Sequence != step.Sequence || got.MessageID != *step.MessageID {
		t.Errorf("claimed %+v, want what was recorded before: %+v", got.Checkpoint, step)
	}
	if err := again(); !errors.Is(err, checkpoint.ErrSuperseded) {
		t.Errorf("the old one still records: %v", err)
	}
}

// A commit that gave up waiting for its synchronous standby is no checkpoint:
// it may be gone after a failover.
func TestCommitThatIsOnlyLocal(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, nil)
	b := setupOn(t, cluster)
	config, err := pgx.ParseConfig(b.url)
	b.must(err)
	var store *checkpoint.Store
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		if notice.Routine == "SyncRepWaitForLSN" {
			store.NotReplicated()
		}
	}
	conn, err := pgx.ConnectConfig(t.Context(), config)
	b.must(err)
	t.Cleanup(func() { conn.Close(context.Background()) })
	store = checkpoint.NewStore(conn, b.table)
	b.must(store.Create(t.Context(), first))
	writes := map[string]func() error{
		"claim":        func() error { _, err := store.Claim(t.Context()); return err },
		"begin":        func() error { return store.Begin(t.Context(), first) },
		"settle":       func() error { return store.MarkCleanStop(t.Context()) },
		"note foreign": func() error { return store.NoteForeign(t.Context()) },
		"advance":      func() error { return advance(t.Context(), store, step) },
	}
	b.must(writes["claim"]())
	b.exec(`alter system set synchronous_standby_names = 'nobody'`)
	b.exec(`select pg_reload_conf()`)
	probe := b.connect("probe")
	testenv.Eventually(t, "commits to wait for the standby", func() bool {
		waited, err := b.giveUpStandby(probe, func() error {
			_, err := probe.Exec(t.Context(), `select pg_logical_emit_message(true, 'probe', '')`)
			return err
		})
		b.must(err)
		return waited
	})
	for name, write := range writes {
		waited, err := b.giveUpStandby(conn, write)
		if !waited || !errors.Is(err, checkpoint.ErrNotReplicated) {
			t.Errorf("%s: waited %t, got %v, want ErrNotReplicated", name, waited, err)
		}
	}
	b.exec(`alter system reset synchronous_standby_names`)
	b.exec(`select pg_reload_conf()`)
	testenv.Eventually(t, "no standby to be waited for", func() bool { return b.text(`show synchronous_standby_names`) == "" })
	b.must(writes["advance"]()) // the warning was of the one before
}

// giveUpStandby has conn write and cancels the commit's wait for its standby, and
// says whether there was one. None waits before the checkpointer has read the setting,
// whatever SHOW says elsewhere.
// Source: SyncRepWaitForLSN and SyncRepUpdateSyncStandbysDefined in
// src/backend/replication/syncrep.c.
func (b *bundle) giveUpStandby(conn *pgx.Conn, write func() error) (waited bool, err error) {
	done := make(chan error, 1)
	go func() { done <- write() }()
	pid := conn.PgConn().PID()
	testenv.Eventually(b.T, "the commit to end, or to wait for the standby", func() bool {
		select {
		case err = <-done:
			return true
		default:
		}
		waited = b.text(`select count(*)::text from pg_stat_activity where pid = $1 and wait_event = 'SyncRep'`, pid) == "1"
		return waited
	})
	if waited {
		b.exec(fmt.Sprintf(`select pg_cancel_backend(%d)`, pid))
		err = <-done
	}
	return waited, err
}

// A batch is announced under the epoch alone, also where that goes while the
// statement waits for it.
func TestZombieAnnouncesNothing(t *testing.T) {
	b := setup(t)
	old, _ := b.relay("slot")
	b.must(old.Create(t.Context(), first))
	_, err := old.Claim(t.Context())
	b.must(err)
	young, conn := b.relay("slot")
	_, err = conn.Exec(t.Context(), "begin")
	b.must(err)
	_, err = young.Claim(t.Context()) // its commit is under way
	b.must(err)
	done := make(chan error, 1)
	go func() {
		done <- old.Announce(t.Context(), record.TableBatch{Source: record.Backfill, IDs: []string{"a", "b"}})
	}()
	testenv.Eventually(t, "the old one to wait", func() bool {
		return b.text(`select count(*)::text from pg_locks where not granted and database = (select oid from pg_database where datname = current_database()) or locktype = 'transactionid' and not granted`) != "0"
	})
	_, err = conn.Exec(t.Context(), "commit")
	b.must(err)
	if err := <-done; !errors.Is(err, checkpoint.ErrSuperseded) {
		t.Errorf("the old one: %v", err)
	}
	if batch, err := young.Batch(t.Context()); err != nil || len(batch.IDs) != 0 {
		t.Errorf("the young one finds %+v, %v", batch, err)
	}
}

// The bound of a checkpoint that goes back by more messages than its column can count is
// the largest that it can: less is never taken for granted, and the relay starts.
func TestGoBackByVeryMany(t *testing.T) {
	t.Parallel()
	b := setup(t)
	s, _ := b.begun("relay")
	cp, err := s.Read(t.Context())
	b.must(err)
	cp.Sequence = 5_000_000_000
	b.must(s.GoBack(t.Context(), &cp, record.Older{Position: event.Position{Commit: 50}, Confirmed: 50, Sequence: 30}))
	back, err := s.Read(t.Context())
	b.must(err)
	if back.Bound != math.MaxInt32 || back.Sequence != 30 || cp.Bound != back.Bound {
		t.Errorf("the checkpoint is %+v, and was told to be %+v", back, cp)
	}
}

// A copy can take long on its way: an event that failed may be stored after all, also when it was asked for again.
// An event that is still to come out of the slot is none of these.
func TestLanded(t *testing.T) {
	b := setup(t)
	store, _ := b.relay("relay")
	ids := make([]string, 3)
	for i, change := range []string{`status = 'failed'`, `retried_attempts = 1`, `version = version`} {
		ids[i] = b.text(`insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', '1', 'placed', '{}') returning id`)
		b.exec(`update events set `+change+` where id = $1`, ids[i])
	}
	landed, err := store.Landed(t.Context(), ids)
	b.must(err)
	if slices.Sort(landed); !slices.Equal(landed, slices.Sorted(slices.Values(ids[:2]))) {
		t.Errorf("got %v of %v", landed, ids)
	}
}

// The message with the id of a duplicate is another event's. Older releases have stored the reason in these words.
func TestDuplicateHasNotLanded(t *testing.T) {
	b := setup(t)
	store, _ := b.relay("relay")
	id := b.text(`insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '{}') returning id`)
	b.exec(`update events set status = 'failed', failed_reasons = '{"duplicate id: message 2 of stream EVENTS already has it"}' where id = $1`, id)
	landed, err := store.Landed(t.Context(), []string{id})
	b.must(err)
	if len(landed) > 0 {
		t.Errorf("got %v", landed)
	}
}

// The same is so if the failure is not in a row: there is none, or the application holds it.
func TestLandedWithoutRow(t *testing.T) {
	b := setup(t)
	store, _ := b.relay("relay")
	b.exec(`insert into outbox_relay_leftovers (slot, id, outcome, reason, waiting) values
		($1, 'gone', 'failed', 'too large', false), ($1, 'held', 'failed', 'too large', true), ($1, 'stored', 'published', null, true), ('other', 'gone', 'failed', 'too large', false)`, b.table.Slot)
	landed, err := store.Landed(t.Context(), []string{"gone", "held", "stored", "unknown"})
	b.must(err)
	if slices.Sort(landed); !slices.Equal(landed, []string{"gone", "held"}) {
		t.Errorf("got %v", landed)
	}
	if left := b.text(`select string_agg(id || ' ' || outcome || coalesce(' ' || reason, ''), ', ' order by id) from outbox_relay_leftovers`); left != "gone failed too large, held published, stored published" {
		t.Errorf("what is left: %s", left)
	}
}

// An outcome that waits for its row counts.
func TestStoredLeftovers(t *testing.T) {
	b := setup(t)
	s, _ := b.begun("relay")
	_, err := s.Record(t.Context(), checkpoint.Outcomes{AsLeftovers: checkpoint.Tables{"": true}, Items: []tracker.Item{{ID: []byte("a"), Outcome: tracker.Stored},
		{ID: []byte("b"), Outcome: tracker.Parked, Rejected: &tracker.Rejected{Reason: "too large"}}}})
	b.must(err)
	stored, err := s.StoredLeftovers(t.Context(), []string{"a", "b", "c"})
	b.must(err)
	if !slices.Equal(stored, []string{"a"}) {
		t.Errorf("got %v", stored)
	}
}

// After TRUNCATE … RESTART IDENTITY, two events have one row. It can show only one of their outcomes.
func TestParkedNamesakeIsKept(t *testing.T) {
	b := setup(t)
	store, _ := b.begun("relay")
	ids := b.rows()
	for _, o := range []checkpoint.Outcomes{outcomes(ids[0]), outcomes(ids[1], ids[0], ids[1])} { // in turn, and in one statement
		_, err := store.Record(t.Context(), o)
		b.must(err)
	}
	waiting, _, err := store.NextLeftovers(t.Context(), "", 10)
	b.must(err)
	_, _, err = store.WriteLeftovers(t.Context(), waiting)
	b.must(err)
	if kept := b.text(`select count(event)::text from outbox_relay_leftovers where id = any ($1) and outcome = 'failed' and not waiting`, ids[:2]); kept != "2" {
		t.Errorf("%s of 2 parked events are kept", kept)
	}
}
