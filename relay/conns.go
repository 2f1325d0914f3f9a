package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/recovery"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// ends holds the connections to Postgres and NATS that a session works with, and what was found there. A
// session, doctor and a standby open them in the same way and with the same checks. Whoever opens them
// closes them. One goroutine uses them at a time, until the parts of a session take over the connections.
type ends struct {
	config Config
	report reports

	db        *database          // the recorder's, once a session runs
	walsender *replication.Conn  // reads from the slot, once that is started
	system    replication.System // what the walsender says of the server

	client *sink.Client // the supervisor closes it: it outlives a session
	stream sink.Stream  // as the leader had it when it was last asked
}

// newEnds returns ends that are not connected yet.
func newEnds(config Config, report reports) *ends {
	return &ends{config: config, report: report, db: &database{table: config.Table}}
}

// close ends both connections to Postgres, without confirming anything.
func (e *ends) close() {
	if e.walsender != nil {
		e.walsender.Close()
	}
	closeSQL(e.db.sql)
}

// closeSQL closes the connection within a second; conn may be nil. Its own context lets it say goodbye to
// Postgres even if the session was cancelled.
func closeSQL(conn *pgx.Conn) {
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}

// inTurn takes one step after the other, up to the first error.
func inTurn(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// connectAs returns a step that opens the SQL connection of a relay's own, for statements that look up rows.
func (e *ends) connectAs(application string) func(context.Context) error {
	return func(ctx context.Context) error {
		config, err := e.config.sqlConfig(application, outbox.LookupSettings())
		if err != nil {
			return err
		}
		return e.connectSQL(ctx, config)
	}
}

// connectSQL opens the SQL connection with this configuration. The store that it creates knows the table
// only by its configured names: loadTable replaces it.
func (e *ends) connectSQL(ctx context.Context, config *pgx.ConnConfig) (err error) {
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		// "The transaction has already committed locally, but might not have
		// been replicated to the standby." (syncrep.c) Triggers raise warnings
		// of the same SQLSTATE, and texts are translated.
		if notice.Routine == "SyncRepWaitForLSN" && e.db.store != nil {
			e.db.store.NotReplicated()
		}
	}
	if e.db.sql, err = pgx.ConnectConfig(ctx, config); err != nil {
		return ExplainConnect(err)
	}
	e.db.store = checkpoint.NewStore(e.db.sql, e.db.table)
	return nil
}

// checkServer refuses a Postgres that is too old, is a standby, or doesn't decode WAL.
func (e *ends) checkServer(ctx context.Context) error {
	server, err := readServer(ctx, e.db.sql)
	if err != nil {
		return err
	}
	return cmp.Or(server.CheckVersion(), server.CheckRecovery(), server.CheckWALLevel())
}

// noteUnlogged records in the checkpoint that events were missed if err says that a partition is unlogged. Once that is
// logged, the next start publishes them from the table.
func (e *ends) noteUnlogged(ctx context.Context, err error) error {
	if !errors.Is(err, outbox.ErrUnlogged) {
		return err
	}
	return cmp.Or(e.db.store.NoteMissed(ctx), err)
}

// connectReplication opens the replication connection, which takes a walsender, and reads which server
// answers.
func (e *ends) connectReplication(ctx context.Context) error {
	config, err := e.config.postgres()
	if err != nil {
		return err
	}
	conn, err := replication.Connect(ctx, &config.Config, config.DialFunc)
	if err != nil {
		return ExplainConnect(err)
	}
	e.walsender = conn
	if e.system, err = conn.Identify(ctx); err != nil {
		return err
	}
	return e.checkSameServer(ctx, e.db.sql)
}

// errTwoServers says that the SQL and the replication connection lead to different servers. It passes,
// since each session chooses its hosts again.
var errTwoServers = errors.New("the two connections lead to different servers")

// checkSameServer checks that events are read from the server that they are recorded on. If the URL names
// several hosts, each connection chooses its own. The start time of the server tells them apart: a standby
// has the same system identifier as its primary.
func (e *ends) checkSameServer(ctx context.Context, sql *pgx.Conn) error {
	var started string
	if err := sql.QueryRow(ctx, `select pg_catalog.pg_postmaster_start_time()::text`).Scan(&started); err != nil {
		return fmt.Errorf("identify server: %w", err)
	}
	if started != e.system.Started {
		return &fault.Error{What: errTwoServers.Error(), Cause: errTwoServers,
			Remedy: "name one host in OUTBOX_POSTGRES_URL, or add target_session_attrs=read-write"}
	}
	return nil
}

// checkSlot refuses a slot that no relay of this database can use. A slot that doesn't exist is fine: the
// start creates it.
func (e *ends) checkSlot(ctx context.Context) error {
	slot, err := replication.ReadSlot(ctx, e.db.sql, e.db.table.Slot)
	switch {
	case errors.Is(err, replication.ErrNoSlot):
		return nil
	case err != nil:
		return err
	}
	database, err := postgres.Value[string](ctx, e.db.sql, `select pg_catalog.current_database()`) // the URL may not name it
	if err != nil {
		return fmt.Errorf("read slot %s: %w", slot.Name, err)
	}
	return slot.Check(database)
}

// openStream reads the stream's state from its leader. A stream that doesn't exist is created, unless the
// checkpoint says that events of this relay were in it: then it was deleted, or the relay is connected to
// the wrong server, and an operator has to decide.
func (e *ends) openStream(ctx context.Context, cp *record.Checkpoint) (err error) {
	config := e.config.Sink(e.system).Stream
	known := cp != nil && cp.Phase == record.Streaming
	config.Create = config.Create && !known
	e.stream, err = e.client.OpenStream(ctx, config)
	return e.explainStream(err, known)
}

// explainStream adds the remedy if the error says that the stream doesn't exist. known says that the
// checkpoint has events in it.
func (e *ends) explainStream(err error, known bool) error {
	switch {
	case known && errors.Is(err, sink.ErrOwner):
		return explainOwner(err)
	case !errors.Is(err, sink.ErrNoStream):
		return err
	case known:
		return e.outbox().RestartFault(err.Error()+": the checkpoint refers to this stream, so it was deleted, or OUTBOX_NATS_URL or OUTBOX_NATS_DOMAIN is wrong", "restore it; or run `outbox-relay adopt --stream-lost`, which keeps the slot; or, ", err)
	}
	return &fault.Error{What: err.Error(), Remedy: "create it, or set OUTBOX_STREAM_CREATE=true", Cause: err,
		Shell: e.config.Sink(e.system).Stream.Command()}
}

// explainOwner replaces the remedy where the stream is the one that the checkpoint knows: the outbox was moved,
// or the relay of another cluster has taken the stream over. It returns any other error as it is.
func explainOwner(err error) error {
	if !errors.Is(err, sink.ErrOwner) {
		return err
	}
	return &fault.Error{What: fault.Of(err).What, Cause: err,
		Remedy: "to continue in this stream from this cluster, stop the other relay and run `outbox-relay adopt` here", Shell: "outbox-relay adopt"}
}

// outbox returns what package recovery needs of the configuration.
func (e *ends) outbox() recovery.Outbox {
	return recovery.Outbox{Slot: e.db.table.Slot, Stream: e.config.Sink(e.system).Stream.Name, Publication: e.db.table.Publication,
		Table: e.db.table.String(), Checkpoints: e.db.table.Own("outbox_relay_checkpoints"), Keep: e.db.table.Mode == outbox.Keep, Backfill: e.config.Backfill}
}

// facts reads from Postgres what a start is decided by. past is what earlier sessions of this process know.
//
// The order of the reads matters, since another relay may be in its first run: it writes the checkpoint,
// creates the slot, and only then streams. If there is no slot, only a checkpoint that was read before
// counts: a later one could say that the relay streams already, and the slot would seem to be lost. If
// there is a slot, only a checkpoint that was read after it counts: an earlier one could be missing, and
// the slot would seem to be somebody else's.
func (e *ends) facts(ctx context.Context, past *past) (recovery.Facts, error) {
	f := recovery.Facts{Outbox: e.outbox(), Replicated: past.replicated,
		Server: recovery.Server{SystemID: e.system.ID, Timeline: e.system.Timeline}}
	var err error
	if f.Checkpoint, err = e.readCheckpoint(ctx); err != nil {
		return f, err
	}
	slot, err := replication.ReadSlot(ctx, e.db.sql, e.db.table.Slot)
	switch {
	case err == nil:
		f.Slot = &recovery.Slot{Confirmed: slot.Confirmed}
		switch {
		case slot.Lost():
			f.Slot.Lost = fmt.Sprintf("slot %s is invalidated (wal_status = lost): %s", slot.Name, replication.Why(slot.Invalidation))
		case past.unreadable.is(slot.Confirmed):
			f.Slot.Lost = past.unreadable.why
		}
		if f.Checkpoint, err = e.readCheckpoint(ctx); err != nil {
			return f, err
		}
	case !errors.Is(err, replication.ErrNoSlot):
		return f, err
	}
	// A timeline that isn't in the server's history leaves Left at 0, which recovery.Decide refuses.
	if cp := f.Checkpoint; cp != nil && cp.Timeline < f.Server.Timeline {
		f.Server.Left, err = e.system.Left(cp.Timeline)
		if err != nil && !errors.Is(err, replication.ErrNotAncestor) {
			return f, err
		}
	}
	return f, nil
}

// readCheckpoint returns the checkpoint, or nil if there is none.
func (e *ends) readCheckpoint(ctx context.Context) (*record.Checkpoint, error) {
	cp, err := e.db.store.Read(ctx)
	switch {
	case errors.Is(err, checkpoint.ErrNone):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return &cp, nil
}

// addPublication adds the publication's fingerprint to the facts. If it differs from the checkpoint's, the
// table and the publication are checked first: what is wrong with them now is a better error than the mere
// change.
func (e *ends) addPublication(ctx context.Context, f *recovery.Facts) error {
	state, err := e.db.table.State(ctx, e.db.sql)
	if err != nil {
		return err
	}
	f.Publication = state.Publication
	if f.Checkpoint != nil && e.config.Backfill && e.db.tables != nil && e.db.tables.NeedsBackfill() {
		f.Checkpoint.Publication += " backlog due" // a fingerprint that differs causes a backfill
	}
	if cp := f.Checkpoint; cp == nil || cp.Publication == "" || cp.Publication == state.Publication {
		return nil
	}
	return cmp.Or(e.db.table.CheckFirst(f.Checkpoint.Publication), e.db.checkSchema(ctx))
}

// addStream adds to the facts what the stream has of the checkpoint: whether it reaches the checkpoint's
// sequence, which message is there, and, if messages are lost, the older checkpoint to go back to.
func (e *ends) addStream(ctx context.Context, f *recovery.Facts) error {
	if err := e.openStream(ctx, f.Checkpoint); err != nil {
		return err
	}
	if f.Checkpoint == nil {
		return nil
	}
	if err := e.awaitSequence(ctx, f.Checkpoint); err != nil {
		return err
	}
	s := &recovery.Stream{Created: e.stream.Created, Begin: e.stream.Begin, Last: e.stream.Last}
	f.Stream = s
	if cp := f.Checkpoint; cp.MessageID != "" && cp.Sequence > 0 && cp.Sequence <= s.Last {
		id, err := e.client.MessageID(ctx, e.stream.Name, cp.Sequence)
		if s.ID, s.Gone = id, sink.Gone(err); err != nil && !s.Gone {
			return err
		}
	}
	if f.Forgotten() == "" {
		return nil
	}
	var err error
	s.Older, err = e.borneOut(ctx)
	return err
}

// awaitSequence gives the leader of a replicated stream up to 10 s to reach the checkpoint's sequence: a
// new leader may be behind for a moment, which looks like a loss. It counts attempts: by the clock, a relay that was
// frozen meanwhile would judge by what it was told before.
func (e *ends) awaitSequence(ctx context.Context, cp *record.Checkpoint) error {
	for attempt := 0; e.stream.Last < cp.Sequence && e.stream.Replicated && attempt < 40; attempt++ {
		if err := wait.For(ctx, 250*time.Millisecond); err != nil {
			return err
		}
		if err := e.openStream(ctx, cp); err != nil {
			return err
		}
	}
	return nil
}

// borneOut returns the newest older checkpoint that the stream confirms: its message is still there, or
// nothing was stored yet when it was written. nil: there is none.
func (e *ends) borneOut(ctx context.Context) (*record.Older, error) {
	kept, err := e.db.store.Older(ctx)
	if err != nil {
		return nil, err
	}
	for _, k := range kept {
		switch {
		case k.Sequence > e.stream.Last:
			continue
		case k.Sequence == 0: // nothing was stored yet
			return &k, nil
		}
		id, err := e.client.MessageID(ctx, e.stream.Name, k.Sequence)
		switch {
		case err == nil && id == k.MessageID:
			return &k, nil
		case err != nil && !sink.Gone(err):
			return nil, err
		}
	}
	return nil, nil
}

// decide returns what a start does that finds both ends as they are now. The answer holds as long as nobody
// else moves slot and checkpoint, so a session asks again once it holds the slot. past is as in facts.
func (e *ends) decide(ctx context.Context, past *past) (recovery.Plan, error) {
	f, err := e.facts(ctx, past)
	if err == nil {
		err = e.addPublication(ctx, &f)
	}
	if err == nil {
		err = e.addStream(ctx, &f)
	}
	if err != nil {
		return recovery.Plan{}, err
	}
	return recovery.Decide(f)
}
