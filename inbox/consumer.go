package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	defaultTimeout = 4 * time.Second
	// defaultGiveUpAfter applies with concurrency.
	defaultGiveUpAfter = time.Minute
	// ownConnections is how many connections the lease and the check need, besides those of the handlers.
	ownConnections = 2
)

var (
	natsName   = regexp.MustCompile(`^[^\s.*>/\\]+$`)
	natsFilter = regexp.MustCompile(`^([^\s.]+\.)*[^\s.]+$`)
)

// Consumer is a durable consumer of JetStream with an inbox. Name and Stream are required, and either a Handler, or DB
// with one of Do and DoBatch.
//
// Several processes can run the same consumer. One of them handles the events, and another takes over if it stops.
type Consumer struct {
	// Name identifies the consumer in the inbox. Under a new name, all events count as new. If a stream is partitioned, give
	// the consumers of all partitions the same Name, and each its own Durable.
	Name string

	// Durable is the name of the durable consumer in NATS.
	//
	// Defaults to Name.
	Durable string

	// Stream is the name of the stream, which must exist.
	Stream string

	// Subject selects the events, and can have wildcards. While processes have different subjects, as during a deploy, each handler
	// gets only its own events. If an operator has given the durable consumer a list of filters that has this subject, the handler
	// gets the events of them all.
	//
	// Defaults to all subjects of the stream.
	Subject string

	// Subjects takes the place of Subject, for several. If two overlap, one must cover the other.
	Subjects []string

	// Key returns the order key of an event. Events with the same key stay in order at any Concurrency. Later events with the key of a
	// dead letter wait for it, unless that key is empty. The result must depend only on the event.
	//
	// Defaults to the event's source, aggregate type and aggregate id.
	Key func(Event) string

	// From is the time from which the first durable consumer reads the stream. An existing one keeps its position, and a missing one
	// is created again where the first one began.
	//
	// Defaults to the oldest message.
	From time.Time

	// DB is the database of the effects. It needs the inbox's SQL: see [Install].
	DB *pgxpool.Pool

	// Do does the work for an event, in the transaction that records it. If it commits or rolls back that transaction, the
	// attempt fails; savepoints are allowed. It must return when its context ends. A panic is a failed attempt.
	Do func(context.Context, pgx.Tx, Event) error

	// Handler takes the place of DB, Do and DoBatch, for work that uses an ORM or database/sql. An [Adapter] returns it.
	Handler Handler

	// Timeout limits each transaction. Postgres enforces it, too, so a frozen process frees its locks. If a process dies during a
	// transaction, all events wait about this long.
	//
	// Defaults to 4 seconds.
	Timeout time.Duration

	// Batch is the most events that share a transaction. The process keeps up to twice as many messages in memory.
	//
	// Don't set it while the example inbox of outbox-relay 1.1.0 or older runs on the same durable consumer: that one would handle
	// events out of order.
	//
	// Defaults to 1.
	Batch int

	// DoBatch takes the place of Do, and gets all new events of a transaction, in order. That lets it write them with one statement.
	// It gets at least one event, and at most Batch.
	DoBatch func(context.Context, pgx.Tx, []Event) error

	// Concurrency is the most transactions at a time. Above 1, only events with the same Key stay in order, and handlers run in
	// several goroutines. DB must allow two more connections than that.
	//
	// Don't raise it while a library of 1.2.0 runs on the same durable consumer: that one could handle events out of order.
	//
	// Defaults to 1, which keeps all events in order.
	Concurrency int

	// Window is the most messages that a process with Concurrency above 1 keeps in memory. While the events of slow or failing keys
	// fill it, all others wait.
	//
	// Defaults to Concurrency × max(16, 2 × Batch).
	Window int

	// GiveUpAfter is how long an event may keep failing. The library then saves it as a dead letter, and retries it automatically.
	// Events with other keys go on. While no handler succeeds, the library waits longer before each further dead letter.
	//
	// Defaults to a minute with Concurrency above 1. With 1, there is no default limit: a failing event blocks all others.
	GiveUpAfter time.Duration

	// Schema is the schema that was passed to [Install].
	//
	// Defaults to the search path of DB.
	Schema string

	// Logger logs the start, failed attempts, dead letters and their retries, and outages. Other events aren't logged.
	//
	// Defaults to [slog.Default].
	Logger *slog.Logger

	// OnOutcome is called after each attempt at an event, for metrics. Calls don't overlap, and later events wait for them.
	// It isn't called for a batch that has failed, since the events of that batch are tried again at once.
	OnOutcome func(Outcome)
}

// Run creates or updates the durable consumer, and handles its events until ctx ends. It then finishes the running transactions, and
// returns nil.
//
// Run logs an outage of Postgres or NATS, and waits for its end. If the database has lost the commits of acknowledged events, as after
// a restore, Run handles no event until an operator has run one of two SQL statements. The log has both.
//
// It returns an error if NATS doesn't answer at the start, or if waiting won't help: the stream or the durable consumer is missing,
// somebody has changed that consumer's limits, the inbox's SQL is missing or too old, or the connection to NATS is closed. Fix the
// cause, and then restart the service.
func (c *Consumer) Run(ctx context.Context, js jetstream.JetStream) error {
	if err := c.run(ctx, js); err != nil {
		return fmt.Errorf("consumer %s of stream %s: %w", c.Name, c.Stream, err)
	}
	return nil
}

func (c *Consumer) run(ctx context.Context, js jetstream.JetStream) error {
	if err := c.validate(); err != nil {
		return err
	}
	return newProcess(c, js).run(ctx)
}

func (c *Consumer) validate() error {
	if err := c.validateDatabase(); err != nil {
		return err
	}
	switch {
	case c.Subject != "" && len(c.Subjects) > 0:
		return errors.New("set either Subject or Subjects")
	case !natsName.MatchString(c.Stream):
		return fmt.Errorf("the Stream is %q: set a name without spaces, dots, slashes and wildcards", c.Stream)
	case !natsName.MatchString(c.durableName()):
		return fmt.Errorf("the durable consumer's name is %q: set a Name or Durable without spaces, dots, slashes and wildcards", c.durableName())
	case c.Batch < 0:
		return fmt.Errorf("the Batch is %d: set a positive number, or 0 for single events", c.Batch)
	case c.Concurrency < 0:
		return fmt.Errorf("the Concurrency is %d: set a positive number, or 0 to keep all events in order", c.Concurrency)
	case c.Concurrency > 1 && c.window() < c.Concurrency:
		return fmt.Errorf("the Window is %d: set at least the Concurrency of %d, or 0 for the default", c.Window, c.Concurrency)
	case c.GiveUpAfter != 0 && c.GiveUpAfter < time.Millisecond:
		return fmt.Errorf("GiveUpAfter is %s: set a duration such as 5*time.Minute", c.GiveUpAfter)
	case c.timeout() < time.Millisecond:
		return fmt.Errorf("the Timeout is %s: set a duration such as 10*time.Second", c.Timeout)
	}
	for _, subject := range c.listSubjects() {
		if !natsFilter.MatchString(subject) {
			return fmt.Errorf("the subject %q is invalid: set one such as events.order.*, without spaces and empty parts", subject)
		}
	}
	return nil
}

func (c *Consumer) validateDatabase() error {
	switch {
	case c.Handler != nil && (c.DB != nil || c.Do != nil || c.DoBatch != nil):
		return errors.New("with a Handler, don't set DB, Do or DoBatch")
	case c.Handler != nil:
		return c.Handler.validate()
	case c.DB == nil:
		return errors.New("set DB, or a Handler")
	case (c.Do == nil) == (c.DoBatch == nil):
		return errors.New("set either Do or DoBatch")
	case c.Concurrency > 1 && int(c.DB.Config().MaxConns) < c.Concurrency+ownConnections:
		return fmt.Errorf("the pool has %d connections, and a Concurrency of %d needs %d: raise pool_max_conns",
			c.DB.Config().MaxConns, c.Concurrency, c.Concurrency+ownConnections)
	}
	return nil
}

// Record writes an event to the inbox, and reports whether it is new. If another transaction is recording the same event, it waits.
//
// It is for programs that read the stream themselves, and needs only Name and Schema. The key is the event's Source, ID and Version.
// Take Source from the header ce-source, ID from [EventID], and Version from Outbox-Version. Also set Header, so that a row that changes
// from A to B and back to A counts as new.
func (c *Consumer) Record(ctx context.Context, tx pgx.Tx, e Event) (isNew bool, err error) {
	if e.ID == "" { // an error of Postgres would end the caller's transaction
		return false, fmt.Errorf("%w: it has no id", ErrMalformed)
	}
	sql := `select ` + c.qualify("inbox_record") + `($1, $2, $3, $4, swept_at) from ` + c.qualify("inbox_parse") + `($5)`
	err = tx.QueryRow(ctx, sql, c.Name, e.Source, e.ID, e.Version, formatHeader(e.Header)).Scan(&isNew)
	return isNew, c.explain(err)
}

func (c *Consumer) timeout() time.Duration { return cmp.Or(c.Timeout, defaultTimeout) }

// window returns the durable consumer's MaxAckPending. Without concurrency, the next batch arrives during this one. With neither
// concurrency nor batches, it is 1, which the example inbox of 1.1.0 relies on.
func (c *Consumer) window() int {
	if c.Concurrency <= 1 {
		return max(2*c.Batch-1, 1)
	}
	return cmp.Or(c.Window, c.Concurrency*max(2*c.Batch, 16))
}

// timeLimit returns 0 if there is none.
func (c *Consumer) timeLimit() time.Duration {
	if c.Concurrency > 1 {
		return cmp.Or(c.GiveUpAfter, defaultGiveUpAfter)
	}
	return c.GiveUpAfter
}

func (c *Consumer) durableName() string { return cmp.Or(c.Durable, c.Name) }

func (c *Consumer) listSubjects() []string {
	if len(c.Subjects) > 0 {
		return c.Subjects
	}
	return []string{cmp.Or(c.Subject, ">")}
}

func (c *Consumer) logger() *slog.Logger {
	return cmp.Or(c.Logger, slog.Default()).With("consumer", c.Name)
}

func (c *Consumer) report(outcome Outcome) {
	if c.OnOutcome != nil {
		c.OnOutcome(outcome)
	}
}
