// Package facts reads the state of Postgres, NATS and the relay for a diagnosis. It judges nothing, and changes nothing.
package facts

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/migrations"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// Fact returns one piece of state. It is read when it is first needed; later calls get the same value or error.
type Fact[T any] func(context.Context) (T, error)

// Known returns a fact that needs no reading.
func Known[T any](value T, err error) Fact[T] {
	return func(context.Context) (T, error) { return value, err }
}

// Once returns a fact that calls read at most once.
func Once[T any](read func(context.Context) (T, error)) Fact[T] {
	var known Fact[T]
	return func(ctx context.Context) (T, error) {
		if known == nil {
			known = Known(read(ctx))
		}
		return known(ctx)
	}
}

// Settings are those of the relay that runs, or is to run.
type Settings struct {
	Relay relay.Config
	// Migrate is what `outbox-relay migrate` would create. Only doctor needs it.
	Migrate migrations.Target
	// LockLimit is how long a query is repeated while a table is locked.
	LockLimit time.Duration
	// MaxPages is how many pages the search for passed rows may read.
	MaxPages int
	// MayTrace allows traced messages, if the NATS user can't read its permissions.
	MayTrace bool
	// If MeasuresLags is true, the fact Consumers includes their lags. No check needs those.
	MeasuresLags bool
}

// Sink returns the settings for NATS, without the identity of the Postgres cluster.
func (s Settings) Sink() sink.Config { return s.Relay.Sink(replication.System{}) }

// UsesAnyStream reports whether OUTBOX_STREAM_MODE is any.
func (s Settings) UsesAnyStream() bool { return s.Sink().Stream.Name == route.AnyStream }

// UsesOwnStream reports whether OUTBOX_STREAM_MODE is own.
func (s Settings) UsesOwnStream() bool { return !s.UsesAnyStream() }

// HasSeveralTables reports whether OUTBOX_TABLE can stand for more than one table.
func (s Settings) HasSeveralTables() bool { return s.Relay.Table.Several() }

// Set has the facts of one moment. Not safe for concurrent use.
type Set struct {
	Settings Settings
	// Examination has the code with which a relay starts. It owns the connections.
	Examination *relay.Examination

	// Query and AskNATS lend a connection, for a question that only one check has. Query repeats it while a table is locked.
	Query   func(context.Context, func(context.Context, *pgx.Conn) error) error
	AskNATS func(context.Context, func(context.Context, *sink.Client) error) error
	// QueryTime is how long all calls of Query have taken, without the attempts that met a lock.
	QueryTime time.Duration

	Postgres     Fact[Postgres]
	Defaults     Fact[Defaults]
	Link         Fact[outbox.Link]
	Room         Fact[outbox.Room]
	StandbyNames Fact[postgres.StandbyNames]
	// System opens a replication connection, which occupies a walsender until Close.
	System Fact[replication.System]

	// FirstTable has its layout. The error says why the relay can't use its columns.
	FirstTable  Fact[outbox.Table]
	Tables      Fact[Tables]
	Trigger     Fact[outbox.Trigger]
	Publication Fact[outbox.PublicationFaults]
	Census      Fact[mapping.Census]
	Parked      Fact[outbox.Parked]
	Samples     Fact[[]rowread.SubjectSample]

	// Slot is nil if it doesn't exist.
	Slot     Fact[*replication.Slot]
	Progress Fact[checkpoint.Progress]
	// IsOnTime says whether the slot's relay has a postgres.OnTimeLease.
	IsOnTime Fact[bool]
	// OldestTransaction is nil if none is open for more than a moment.
	OldestTransaction Fact[*postgres.OpenTransaction]
	// Locks has the locks on the relay's tables that last for more than a moment.
	Locks Fact[[]inspect.Lock]
	// Record is empty without a checkpoint.
	Record Fact[*provenance.Record]

	// Start has the slot and the checkpoint as a start reads them. The next two add one part each.
	Start                Fact[recovery.Facts]
	StartWithPublication Fact[recovery.Facts]
	StartWithStream      Fact[recovery.Facts]

	NATS    Fact[sink.Server]
	Account Fact[jetstream.AccountInfo]
	// Owner is the configured stream with the identity of the Postgres cluster, which is empty if Postgres can't be asked.
	Owner Fact[sink.StreamConfig]
	// Routes and Consumers also have a value with an error: the part that could be read.
	Routes    Fact[Routes]
	Consumers Fact[Consumers]
	Streams   Fact[[]Stream]
	Usages    Fact[[]Usage]
	// States leaves out the streams that can't be read.
	States Fact[[]jetstream.StreamInfo]

	// Report is empty unless the caller sets it.
	Report Fact[Report]
}

// Report is what running relays say of themselves.
type Report struct {
	// State and Trouble are those of the relay on OUTBOX_HTTP_ADDR. State is empty if none answers there.
	State   relay.State
	Trouble string
	// IsAddressTaken says that a program listens there, and doesn't answer as this relay.
	IsAddressTaken bool
	// Problems has those that no check finds by itself.
	Problems []problem.Problem
	// FailedStart is why a relay on any machine has lately been unable to read the slot, or nil.
	FailedStart *problem.Problem
}

// Close closes the connections that the set has opened.
func (s *Set) Close() { s.Examination.Close() }

// reader reads the facts of a Set from the servers.
type reader struct {
	set    *Set
	conn   Fact[*pgx.Conn]
	client Fact[*sink.Client]
	// lockLimit becomes 0 once a lock has outlasted it, so that each later query doesn't wait as long again.
	lockLimit time.Duration
	// queryLimit bounds the time of one Query; 0: the connection's owner bounds its statements.
	queryLimit time.Duration
	// systemID is the identity in Owner, once that is read.
	systemID string
}

// Patience is how long a server may take for one fact.
const Patience = 20 * time.Second

// Open returns a set that connects as the relay does, but with a read-only session. The caller closes it.
func Open(settings Settings) *Set {
	r := newReader(settings)
	r.conn = Once(r.set.Examination.Postgres)
	r.queryLimit = Patience
	r.set.Defaults = fromPostgres(r, connectAndReadDefaults)
	r.set.Tables = fromPostgres(r, r.findTables)
	return r.set
}

// Borrow returns a set that uses a command's connection. The command has found the tables already, and has perhaps missed one.
// The caller closes the set.
func Borrow(conn *pgx.Conn, settings Settings, tables outbox.Table, missing *fault.Error) *Set {
	r := newReader(settings)
	r.conn = Known(conn, nil)
	r.set.Examination.Borrow(conn)
	r.set.Defaults = fromPostgres(r, readDefaults)
	r.set.Tables = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (Tables, error) {
		return readFailingTables(ctx, conn, Tables{All: tables, Missing: missing})
	})
	return r.set
}

func newReader(settings Settings) *reader {
	r := &reader{lockLimit: settings.LockLimit}
	config := settings.Relay
	config.Sink = func(system replication.System) sink.Config {
		system.ID = cmp.Or(system.ID, r.systemID)
		return settings.Relay.Sink(system)
	}
	r.set = &Set{Settings: settings, Examination: relay.Examine(config), Query: r.query, AskNATS: r.askNATS, Report: Known(Report{}, nil)}
	r.addServerFacts()
	r.addTableFacts()
	r.addStartFacts()
	r.addNATSFacts()
	return r
}

func (r *reader) query(ctx context.Context, do func(context.Context, *pgx.Conn) error) error {
	if r.queryLimit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.queryLimit)
		defer cancel()
	}
	conn, err := r.conn(ctx)
	if err != nil {
		return err
	}
	err = postgres.RetryLocked(ctx, r.lockLimit, func() error {
		began := time.Now()
		earlier := r.set.QueryTime // do may read other facts, whose time must not count twice
		err := do(ctx, conn)
		if !postgres.IsLockConflict(err) {
			r.set.QueryTime = earlier + time.Since(began)
		}
		return err
	})
	if postgres.IsLockConflict(err) {
		r.lockLimit = 0
	}
	return err
}

// Ask is Set.Query for a function with a result.
func Ask[T any](ctx context.Context, s *Set, read func(context.Context, *pgx.Conn) (T, error)) (value T, err error) {
	err = s.Query(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		value, err = read(ctx, conn)
		return err
	})
	return value, err
}

func fromPostgres[T any](r *reader, read func(context.Context, *pgx.Conn) (T, error)) Fact[T] {
	return Once(func(ctx context.Context) (T, error) { return Ask(ctx, r.set, read) })
}
