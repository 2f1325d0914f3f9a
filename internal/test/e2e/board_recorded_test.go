package e2e

import (
	"cmp"
	"errors"
	"maps"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/testdata/recorded"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

type world = recorded.World

// edits lead from the facts of a healthy relay to those of a situation.
type edits []func(*world)

func stopRelay(w *world)      { w.Slot.Active = false }
func dropSlot(w *world)       { w.Slot = nil }
func dropCheckpoint(w *world) { w.Progress.Checkpoint = nil }
func invalidateSlot(w *world) { w.Slot.WALStatus = "lost" }
func advanceSlot(w *world)    { w.Slot.Confirmed += 100 }
func keepRows(w *world)       { w.Config.Table.Mode = outbox.Keep }
func deleteRows(w *world)     { w.Config.Table.Mode = outbox.Delete }
func addStream(w *world)      { w.Routes.Names = append(w.Routes.Names, "ORDERS") }
func acceptGaps(w *world)     { w.Record.Accepted.At = w.Progress.At.Add(time.Second) }
func repairGaps(w *world)     { w.Record.Repaired = w.Progress.At.Add(time.Second) }
func idleForDays(w *world)    { w.Progress.Checkpoint.UpdatedAt = w.Progress.At.Add(-50 * time.Hour) }
func letRowsWait(w *world)    { w.Census.OldestSince = new(w.Progress.At.Add(-4 * time.Minute)) }
func fillStream(w *world) {
	w.Usage.Fault = &fault.Error{What: "stream EVENTS is full", Remedy: "make room"}
}
func lockOutbox(w *world) {
	w.Locks = []inspect.Lock{{Schema: "public", Table: "events", Mode: "ShareLock", IsGranted: true, PID: 7}}
}
func recordPhantom(w *world) { recordIncident(provenance.PhantomEvents)(w) }
func recordIncident(kind provenance.GapKind) func(*world) {
	return func(w *world) {
		w.Record.Incidents = map[provenance.GapKind]provenance.Incident{
			kind: {First: w.Progress.At, Last: w.Progress.At, Examples: []provenance.EscapedText{"a b"}}}
	}
}

// explainForeignMessages sets the checkpoint's flag, and records undone events so many sequences earlier.
func explainForeignMessages(eventsAgo uint64) func(*world) {
	return func(w *world) {
		w.Progress.Checkpoint.Foreign = true
		w.Progress.Checkpoint.Sequence = 10 + eventsAgo
		w.Stream.Stream.Last = 10 + eventsAgo
		w.Record.UndoneUntil = new(uint64(10))
	}
}
func loseMessages(w *world) {
	w.Record.Losses = []provenance.Loss{{First: 1, Last: 3, At: w.Progress.At}}
}

func loseEmittedEvents(w *world) {
	w.Record.SlotGap = &provenance.SlotGap{From: w.Progress.At.Add(-time.Hour), To: w.Progress.At}
}

func reportFirstHand(k *problem.Kind) func(*world) {
	return func(w *world) { w.Reported = append(w.Reported, problem.FromFault(k, &fault.Error{})) }
}

func addInvoiceRow(row rowread.SubjectSample, obstacle error) func(*world) {
	row.Subject = "events.invoice.sent"
	row.ID = "7"
	return func(w *world) { w.AddRow(row, obstacle) }
}

func addConsumer(c streamview.Consumer) func(*world) {
	c.Name = "billing"
	return func(w *world) { w.Consumers.Listed = append(w.Consumers.Listed, c) }
}

func openTransaction(w *world) {
	w.OldestTransaction = &postgres.OpenTransaction{PID: 42, Began: new(w.Progress.At.Add(-time.Hour)), SeenAt: w.Progress.At}
}

func withholdLease(w *world) { w.IsOnTime = false }

func useStream(percent uint64, discard jetstream.DiscardPolicy) func(*world) {
	return func(w *world) {
		w.Stream.Config.Discard = discard
		w.Stream.Config.MaxMsgs = 100
		w.State.Msgs = percent
	}
}

func silenceReplica(silence time.Duration) func(*world) {
	return func(w *world) {
		w.Cluster = &jetstream.ClusterInfo{Replicas: []*jetstream.PeerInfo{{Name: "b", Active: silence}}}
	}
}

var (
	noRelay      = kinds{problem.NoRelay}
	refusedStart = kinds{problem.StartRefused, problem.NoRelay}
	unusableSlot = kinds{problem.SlotUnusable}
	openGap      = kinds{problem.StreamGap}
)

// recordedCases are the rows of boardCases that need no server.
var recordedCases = []boardCase{
	{name: "healthy", edits: edits{}},
	{name: "idle for days", edits: edits{idleForDays}},
	{name: "backlog that shrinks", edits: edits{letRowsWait}},
	{name: "kept rows stay pending", edits: edits{keepRows, idleForDays, letRowsWait}},
	{name: "rows are deleted", edits: edits{deleteRows}},
	{name: "backfill", edits: edits{letRowsWait, func(w *world) { w.Progress.Checkpoint.Phase = record.Backfilling }}},
	{name: "ours is the last slot", edits: edits{func(w *world) { w.Room.Slots = w.Room.MaxSlots }}},
	{name: "slot far from its limit", edits: edits{func(w *world) { w.Slot.SafeWALSize = new(int64(1 << 30)) }}},
	{name: "named standby", edits: edits{func(w *world) { w.StandbyNames = "replica" }}},
	{name: "consumer with a backlog", edits: edits{addConsumer(streamview.Consumer{Pending: 1000})}},
	{name: "repaired loss", edits: edits{loseMessages, repairGaps}},
	{name: "accepted loss", edits: edits{loseMessages, acceptGaps}},
	{name: "accepted gap of the slot", edits: edits{loseEmittedEvents, acceptGaps}},
	{name: "failed adopt", edits: edits{func(w *world) { w.Record.IsLossAnnounced = new(true) }}},
	{name: "raised limit", edits: edits{func(w *world) {
		w.Variables.MaxBytes = 1 << 20
		w.Stream.Config.MaxBytes = 1 << 30
	}}},
	{name: "replaced stream", only: hasSeveralStreams, edits: edits{func(w *world) { w.AddDeletedStream("OLD", "events.>", true) }}},
	{name: "old row of a retired subject", only: hasSeveralStreams, edits: edits{addInvoiceRow(rowread.SubjectSample{}, route.ErrNoStream)}},

	{name: "stopped", fate: awaitsStart, found: noRelay, says: "keeps 3.0 GiB of WAL.*start a relay: `outbox-relay run`; the last relay's log says why it ended$",
		edits: edits{stopRelay, func(w *world) { w.Slot.End += 3 << 30 }}},
	{name: "stopped for days", fate: awaitsStart, found: noRelay, says: "no relay reads.*remove the relay", edits: edits{stopRelay, idleForDays, letRowsWait}},
	{name: "first run", fate: awaitsStart, found: unusableSlot, says: "no relay has run yet.*outbox-relay run", edits: edits{dropSlot, dropCheckpoint}},
	{name: "slot being made", fate: awaitsStart, found: unusableSlot, says: "not created yet.*open transactions",
		edits: edits{dropSlot, func(w *world) { w.Progress.Checkpoint.Phase = record.Creating }}},
	{name: "slot advanced", fate: awaitsStart, found: noRelay, says: "start a relay", edits: edits{stopRelay, advanceSlot}},
	{name: "slot gone", fate: blocked, found: unusableSlot, says: "the slot is gone.*start the relay", edits: edits{dropSlot}},
	{name: "slot lost", fate: blocked, found: unusableSlot, says: "the slot is lost.*max_slot_wal_keep_size", edits: edits{stopRelay, invalidateSlot}},
	{name: "slot idle for too long", fate: blocked, found: unusableSlot, says: "raise idle_replication_slot_timeout",
		edits: edits{stopRelay, invalidateSlot, func(w *world) { w.Slot.Invalidation = "idle_timeout" }}},

	{name: "slot gone with keep", fate: startFails, found: unusableSlot, says: "outbox-relay adopt", edits: edits{dropSlot, keepRows}},
	{name: "slot lost with keep", fate: startFails, found: unusableSlot, says: "outbox-relay adopt", edits: edits{stopRelay, invalidateSlot, keepRows}},
	{name: "slot advanced with keep", fate: startFails, found: refusedStart, says: "outbox-relay adopt", edits: edits{stopRelay, advanceSlot, keepRows}},
	{name: "slot of another plugin", fate: startFails, found: unusableSlot, says: "wal2json.*OUTBOX_SLOT",
		edits: edits{stopRelay, func(w *world) { w.Slot.Plugin = "wal2json" }}},
	{name: "slot of another database", fate: startFails, found: unusableSlot, says: "OUTBOX_SLOT=app_relay",
		edits: edits{stopRelay, dropCheckpoint, func(w *world) { w.Slot.Database = "shop" }}},
	{name: "no checkpoint", fate: startFails, found: unusableSlot, says: "has no checkpoint.*outbox-relay adopt", edits: edits{stopRelay, dropCheckpoint}},
	{name: "restored elsewhere", fate: startFails, found: unusableSlot, says: "outbox-relay adopt", edits: edits{dropSlot, func(w *world) { w.System.ID = "8" }}},
	{name: "publication changed with keep", fate: startFails, found: refusedStart, says: "publication.*outbox-relay adopt",
		edits: edits{stopRelay, keepRows, func(w *world) { w.Publication = "second" }}},
	{name: "wal_level", fate: startFails, found: kinds{problem.StartRefused, problem.SlotUnusable}, says: "wal_level",
		edits: edits{dropSlot, dropCheckpoint, func(w *world) { w.Postgres.Server.WALLevel = "replica" }}},
	{name: "no slot left", fate: startFails, found: kinds{problem.StartRefused, problem.SlotUnusable}, says: "max_replication_slots",
		edits: edits{dropSlot, dropCheckpoint, func(w *world) { w.Room.Slots = w.Room.MaxSlots }}},
	{name: "stream deleted", only: comparesStream, fate: startFails, found: kinds{problem.StreamMismatch, problem.NoRelay},
		says: "does not exist.*OUTBOX_NATS_URL.*--stream-lost", edits: edits{stopRelay, func(w *world) { w.StreamErr = sink.ErrNoStream }}},
	{name: "stream behind", only: comparesStream, fate: startFails, found: kinds{problem.StreamMismatch, problem.NoRelay}, says: "--stream-lost",
		edits: edits{stopRelay, func(w *world) { w.Stream.Stream.Last-- }}},
	{name: "another stream", only: comparesStream, fate: startFails, found: kinds{problem.StreamMismatch, problem.NoRelay}, says: "EVENTS.*OTHER",
		edits: edits{stopRelay, func(w *world) { w.Variables.Name = "OTHER" }}},

	{name: "standstill", fate: blocked, found: kinds{problem.NotAdvancing}, says: "rows have been pending for 4 min 0 s.*log of the relay",
		edits: edits{idleForDays, letRowsWait}},
	{name: "standstill with a known cause", fate: blocked, kinds: kinds{problem.Invisible}, says: "start the missing standby",
		edits: edits{idleForDays, letRowsWait, reportFirstHand(problem.Invisible)}},
	{name: "full stream", fate: blocked, found: kinds{problem.StreamRefuses}, says: "is full: make room$", edits: edits{idleForDays, letRowsWait, fillStream}},
	{name: "NATS is down", fate: blocked, kinds: kinds{problem.Interrupted, problem.NotChecked}, says: "no event is lost",
		edits: edits{idleForDays, letRowsWait, reportFirstHand(problem.Interrupted), func(w *world) { w.NATSErr = errors.New("no answer") }}},

	{name: "one of two streams is full", only: hasSeveralStreams, fate: delayed, found: kinds{problem.EventWaits}, says: "make room.*restart",
		edits: edits{idleForDays, letRowsWait, fillStream, addStream}},
	{name: "one of two streams has no leader", only: hasSeveralStreams, fate: delayed, found: kinds{problem.EventWaits}, says: "majority of the NATS servers",
		edits: edits{addStream, func(w *world) { w.StreamErr = errors.New("no leader") }}},
	{name: "event without a stream", only: hasSeveralStreams, fate: delayed, kinds: kinds{problem.EventWaits}, says: "outbox-relay park",
		edits: edits{idleForDays, letRowsWait, reportFirstHand(problem.EventWaits), addInvoiceRow(rowread.SubjectSample{IsPending: true}, route.ErrNoStream)}},
	{name: "one of two streams is gone", only: hasSeveralStreams, fate: delayed, kinds: kinds{problem.SubjectUnserved}, says: "INVOICES.*is gone.*--accept-gaps",
		edits: edits{func(w *world) { w.AddDeletedStream("INVOICES", "events.invoice.>", false) }}},
	{name: "consumer of an interest stream is gone", only: hasSeveralStreams, fate: delayed, kinds: kinds{problem.SubjectUnserved}, says: "consumer",
		edits: edits{addInvoiceRow(rowread.SubjectSample{}, route.ErrNoConsumer)}},

	{name: "late", kinds: kinds{problem.Late}, edits: edits{withholdLease, letRowsWait, reportFirstHand(problem.Late)}},
	{name: "late at a standstill", fate: blocked, found: kinds{problem.NotAdvancing}, kinds: kinds{problem.Late},
		edits: edits{withholdLease, idleForDays, letRowsWait, reportFirstHand(problem.Late)}},
	{name: "long backfill", kinds: kinds{problem.BulkUnderWay}, edits: edits{withholdLease, reportFirstHand(problem.BulkUnderWay)}},
	{name: "silent holder", found: kinds{problem.NotChecked}, says: "whether events are late was not checked", edits: edits{keepRows, withholdLease}},
	{name: "new slot waits", fate: blocked, found: kinds{problem.SlotAwaitsTransaction}, says: "process 42, open for 1h0m0s",
		edits: edits{withholdLease, openTransaction, func(w *world) { w.Slot.Confirmed = 0 }}},
	{name: "harmless open transaction", edits: edits{openTransaction}},
	{name: "open transaction holds WAL without a limit", kinds: kinds{problem.SlotAtRisk}, says: "process 42", edits: edits{openTransaction, func(w *world) {
		w.Slot.End += 2 << 30
		w.Slot.Confirmed = w.Slot.End
		w.Progress.Checkpoint.Confirmed = w.Slot.End
	}}},
	{name: "stream with room", edits: edits{useStream(79, jetstream.DiscardNew)}},
	{name: "full stream that discards", edits: edits{useStream(100, jetstream.DiscardOld)}},
	{name: "stream fills up", kinds: kinds{problem.StreamFilling}, says: "80% full.*--max-msgs=200", edits: edits{useStream(80, jetstream.DiscardNew)}},
	{name: "account fills up", kinds: kinds{problem.StreamFilling}, says: "account of stream EVENTS is 90% full", edits: edits{func(w *world) {
		w.Account.Limits.MaxStore = 1000
		w.Account.Store = 900
	}}},
	{name: "replica restarts", edits: edits{silenceReplica(10 * time.Second)}},
	{name: "replica stays away", kinds: kinds{problem.ReplicaOffline}, says: "on server b", edits: edits{silenceReplica(time.Minute)}},

	{name: "lost messages", kinds: openGap, says: "messages 1 to 3.*--accept-gaps", edits: edits{loseMessages}},
	{name: "lost messages without rows", kinds: openGap, says: "their rows are deleted", edits: edits{loseMessages, deleteRows}},
	{name: "missed rows", kinds: openGap, says: "replay --from", edits: edits{keepRows, func(w *world) { w.Record.Missed = w.Progress.At }}},
	{name: "no repair finds emitted events", kinds: openGap, says: "from 2026-01-02 02:04:05.*to 2026-01-02 03:04:06", edits: edits{loseEmittedEvents, repairGaps}},
	{name: "many parked rows", kinds: kinds{problem.Parked}, says: "at least 12,000 rows are parked.*outbox-relay retry",
		edits: edits{func(w *world) { w.Parked.Count = 12_000 }}},
	{name: "parked without rows", kinds: kinds{problem.ParkedWithoutRow}, says: "2 rows of parked events.*delete", edits: edits{func(w *world) { w.Progress.Kept = 2 }}},
	{name: "locked row", kinds: kinds{problem.RowsLocked}, says: "1 row is locked.*end the transactions",
		edits: edits{idleForDays, letRowsWait, func(w *world) { w.Progress.Waiting = 1 }}},
	{name: "refused mark", kinds: kinds{problem.MarksRefused}, wait: waitFails, says: "change the trigger", edits: edits{func(w *world) {
		w.Progress.Waiting = 1
		w.Progress.Refused = 1
	}}},
	{name: "lock on pending rows", found: kinds{problem.TableLocked}, says: "by process 7.*let it finish", edits: edits{idleForDays, letRowsWait, lockOutbox}},
	{name: "lock next to a silent relay", fate: blocked, found: kinds{problem.NotAdvancing, problem.TableLocked},
		edits: edits{idleForDays, letRowsWait, lockOutbox, func(w *world) { w.IsOnTime = false }}},
	{name: "phantoms after a repair", kinds: kinds{problem.PhantomEvents}, says: `ids 'a b'\): undo`, edits: edits{recordPhantom, repairGaps, acceptGaps}},
	{name: "unchecked events", kinds: kinds{problem.RestoreUnchecked}, says: "couldn't be checked.*nothing is wrong if.*--accept-gaps",
		edits: edits{recordIncident(provenance.UncheckedEvents)}},
	{name: "unchecked rows", kinds: kinds{problem.RestoreUnchecked}, says: "before the move couldn't be checked.*replay --from",
		edits: edits{recordIncident(provenance.UncheckedRows)}},
	{name: "undone events are no other publisher's", edits: edits{explainForeignMessages(32)}},
	{name: "a stray message after a restore", only: guardsStream, kinds: kinds{problem.ForeignMessages}, edits: edits{explainForeignMessages(33)}},
	{name: "accepted phantoms", edits: edits{recordPhantom, func(w *world) { w.Record.IncidentsAccepted = w.Progress.At }}},
	{name: "two gaps", kinds: kinds{problem.StreamGap, problem.PhantomEvents}, says: `: --accept-gaps also accepts .*failover.*For this one, publish`,
		edits: edits{recordPhantom, loseMessages}},
	{name: "failed count hides no gap", kinds: kinds{problem.StreamGap, problem.NotChecked},
		edits: edits{loseMessages, func(w *world) { w.CountErr = &pgconn.PgError{Code: pgerrcode.DivisionByZero} }}},
	{name: "locked table", kinds: kinds{problem.NotChecked}, says: "not counted: somebody has locked the table",
		edits: edits{func(w *world) { w.CountErr = &pgconn.PgError{Code: pgerrcode.LockNotAvailable} }}},
	{name: "slot about to be lost", kinds: kinds{problem.SlotAtRisk}, says: "lost soon.*max_slot_wal_keep_size",
		edits: edits{func(w *world) { w.Slot.SafeWALSize = new(int64(-1)) }}},
	{name: "foreign messages", only: guardsStream, kinds: kinds{problem.ForeignMessages}, says: "other clients have published.*allow only",
		edits: edits{func(w *world) { w.Progress.Checkpoint.Foreign = true }}},
	{name: "other publishers", only: guardsStream, kinds: kinds{problem.OtherPublishers}, says: "one at a time.*a stream of its own",
		edits: edits{func(w *world) { w.Progress.Checkpoint.Others = "audit" }}},
	{name: "fewer replicas", only: createsStream, kinds: kinds{problem.StreamSettings}, says: "3 of 5 replicas.*--replicas=5",
		edits: edits{func(w *world) { w.Variables.Replicas = 5 }}},
	{name: "size limit erased", only: createsStream, kinds: kinds{problem.StreamSettings}, says: "no size limit instead of 1.0 GiB",
		edits: edits{func(w *world) { w.Variables.MaxBytes = 1 << 30 }}},
	{name: "dead letters", kinds: kinds{problem.ConsumerDeadLetters}, says: "has 1 dead letter, and at its last report had saved 3 later events.*retry",
		edits: edits{addConsumer(streamview.Consumer{DeadLetters: &streamview.DeadLetters{Count: 1, Followers: 3}})}},
	{name: "one stuck key", kinds: kinds{problem.ConsumerStuck}, says: `while it acknowledges others.*SELECT "a""b".inbox_set_aside\('o''clock', 'e''1'\)`,
		edits: edits{addConsumer(streamview.Consumer{Unacknowledged: 1, Inbox: &streamview.Inbox{Name: "o'clock", Schema: `a"b`},
			Stuck: &streamview.Stuck{Loops: true, AcknowledgesOthers: true, InboxID: "e'1"}})}},
	{name: "paused consumer", kinds: kinds{problem.ConsumerStuck}, says: "nats consumer resume",
		edits: edits{addConsumer(streamview.Consumer{Stuck: &streamview.Stuck{Paused: true}})}},
	{name: "paused consumer whose events expire", kinds: kinds{problem.ConsumerStuck},
		says:  "expire .* the next one at 2026-01-01 01:00:00 UTC.*nats consumer resume.*--max-age.*replay --from",
		edits: edits{addConsumer(streamview.Consumer{Stuck: &streamview.Stuck{Paused: true, MaxAge: time.Hour, Stored: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}})}},
	{name: "consumer behind a size limit", kinds: kinds{problem.ConsumerOverrun}, says: "size limit removes.*needs message 7.*--max-bytes.*replay --from",
		edits: edits{addConsumer(streamview.Consumer{Overrun: &streamview.Overrun{Limit: streamview.SizeLimit, Sequence: 7}})}},
	{name: "missing consumer without settings", kinds: kinds{problem.ConsumerMissing}, says: "it isn't known whether it is durable",
		edits: edits{addConsumer(streamview.Consumer{Missing: true})}},
}

func TestRecordedSituations(t *testing.T) {
	t.Parallel()
	for _, c := range boardCases {
		if c.edits != nil {
			t.Run(c.name, func(t *testing.T) { c.runInEachMode(t, c.judgeRecorded) })
		}
	}
}

func listKindNames(problems []problem.Problem) (names []string) {
	for _, p := range problems {
		names = append(names, p.Kind.Name)
	}
	return names
}

func hasExactly(problems []problem.Problem, want kinds) bool {
	return slices.EqualFunc(problems, want, func(p problem.Problem, k *problem.Kind) bool { return p.Kind == k })
}

func (c boardCase) judgeRecorded(t stage) {
	w := recorded.NewWorld(t.mode == "any")
	for _, edit := range c.edits {
		edit(w)
	}
	v := w.Judge(t.Context())
	all := c.listKinds()
	slices.SortFunc(all, func(a, b *problem.Kind) int { return slices.Index(problem.Kinds, a) - slices.Index(problem.Kinds, b) })
	if !hasExactly(v.Status, all) {
		t.Fatalf("status has %v: %+v", listKindNames(v.Status), v.Status)
	}
	if len(all) > 0 && !regexp.MustCompile(c.says).MatchString(v.Status[0].Fault().Error()) {
		t.Errorf("status begins with %q, want %q", v.Status[0].Fault(), c.says)
	}
	for _, p := range v.Status {
		requireRoleIsNamed(t, p.Remedy, p.SQL, p.Shell)
	}
	if !c.fate.agreesWith(all) {
		t.Errorf("%v doesn't tell the event's fate", listKindNames(v.Status))
	}
	if w.HasRelay() && !hasExactly(v.Board, c.kinds) {
		t.Errorf("the metric has %v", listKindNames(v.Board))
	}
	if fails := len(v.Wait) > 0; fails != (c.wait == waitFails) {
		t.Errorf("wait fails with %v", listKindNames(v.Wait))
	}
	states := slices.Collect(maps.Values(v.Doctor))
	hasFault := slices.Contains(states, "fault")
	switch {
	case c.fate == delayed && !hasFault && !slices.Contains(states, "warning"),
		c.fate != delayed && hasFault != (c.fate == blocked || c.fate == startFails || c.wait == waitFails),
		c.fate == published && len(all) > 0 && all[0] != problem.NotChecked && !hasFault && v.Doctor[cmp.Or(all[0].Check, all[0].Name)] != "warning":
		t.Errorf("doctor has %v", v.Doctor)
	}
}
