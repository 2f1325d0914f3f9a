// Package inbox handles each event of a JetStream stream once, however often it is delivered. It records the event in the
// same transaction as the event's effect. It needs the tables inbox and dead_letters of ../tables.sql.
package inbox

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	defaultTimeout = 4 * time.Second
	// checkInterval is how often Run checks the durable consumer, and looks for dead letters to retry.
	checkInterval = 5 * time.Second
	// maxRejections is how many times in a row Postgres must reject an event's values before the event becomes a dead letter.
	maxRejections = 5
	// A failed event comes again after firstDelay. The delay doubles up to maxDelay.
	firstDelay = 100 * time.Millisecond
	maxDelay   = time.Minute
)

// ErrMalformed says that an event can never be handled. If Do returns an error that wraps it, the event becomes a dead letter at once.
var ErrMalformed = errors.New("malformed event")

// Event is what Do gets.
type Event struct {
	Source  string          // names the outbox, since those that share a stream can have the same ids
	ID      string          // the row's, the same each time the event comes
	Version string          // differs for each content of a row that is reused; empty with OUTBOX_FOLLOW=inserts
	Type    string          // empty with OUTBOX_HEADERS=minimal
	Data    json.RawMessage // the payload
	Header  nats.Header     // all headers, such as traceparent
}

// Consumer is a durable consumer with an inbox. Several processes can run the same.
type Consumer struct {
	Name    string // in the inbox: consumers of several partitions share it
	Durable string // name of the durable consumer; empty: Name
	Stream  string
	Subject string    // wildcards allowed
	From    time.Time // a new durable consumer starts with the events stored since; zero: with the oldest
	DB      *pgxpool.Pool
	// Do does the work for an event, in the transaction that records it. It must not commit or roll back that transaction.
	Do func(context.Context, pgx.Tx, Event) error
	// Timeout limits each attempt at an event. Zero means 4 s. If a process dies during an attempt, all events wait about that long.
	Timeout time.Duration
}

func (c *Consumer) timeout() time.Duration { return cmp.Or(c.Timeout, defaultTimeout) }

// Run handles events in the stream's order until ctx ends, and then finishes the current one. It logs outages and waits for their end.
// It returns an error if the stream or the durable consumer is missing, or the connection is closed. Restart the service then.
func (c *Consumer) Run(ctx context.Context, js jetstream.JetStream) error {
	durable, err := c.openDurable(ctx, js)
	if err == nil {
		err = c.consume(ctx, js.Conn(), durable)
	}
	if err != nil {
		return fmt.Errorf("consumer %s of stream %s: %w", c.Name, c.Stream, err)
	}
	return nil
}

func (c *Consumer) consume(ctx context.Context, nc *nats.Conn, durable jetstream.Consumer) error {
	// The library pulls again after two missed heartbeats, but only within one call of Next.
	messages, err := durable.Messages(jetstream.PullExpiry(checkInterval), jetstream.PullHeartbeat(checkInterval/3))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Drain)()
	slog.Info("consuming", "consumer", c.Name)
	var failures failureStreak
	var nextCheck time.Time
	for {
		if time.Now().After(nextCheck) {
			if err := c.checkDurable(ctx, nc, durable); err != nil {
				return err
			}
			c.retryDeadLetters(ctx)
			nextCheck = time.Now().Add(checkInterval)
		}
		msg, err := messages.Next(jetstream.NextMaxWait(checkInterval))
		switch {
		case err == nil:
			c.handleMessage(context.WithoutCancel(ctx), msg, &failures)
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, jetstream.ErrNoHeartbeat):
			slog.Warn("waiting for NATS", "consumer", c.Name, "error", err)
		case !errors.Is(err, nats.ErrTimeout):
			return errors.Join(err, nc.LastError())
		}
	}
}

// openDurable creates or updates the durable consumer. An existing one keeps its starting point, since an operator may have chosen it.
// It also keeps its filters if Subject is one of them.
func (c *Consumer) openDurable(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	config := jetstream.ConsumerConfig{Durable: cmp.Or(c.Durable, c.Name), FilterSubject: c.Subject}
	existing, err := js.Consumer(ctx, c.Stream, config.Durable)
	switch {
	case err == nil:
		config = existing.CachedInfo().Config
	case !errors.Is(err, jetstream.ErrConsumerNotFound):
		return nil, err
	case !c.From.IsZero():
		config.DeliverPolicy = jetstream.DeliverByStartTimePolicy
		config.OptStartTime = &c.From
	}
	if config.FilterSubject != c.Subject && !slices.Contains(config.FilterSubjects, c.Subject) {
		slog.Warn("replacing the durable consumer's filter", "consumer", c.Name,
			"old", cmp.Or(config.FilterSubject, strings.Join(config.FilterSubjects, ",")), "new", c.Subject)
		config.FilterSubject = c.Subject
		config.FilterSubjects = nil
	}
	config.AckPolicy = jetstream.AckExplicitPolicy
	config.AckWait = c.timeout() + time.Second
	config.BackOff = nil     // it would replace AckWait
	config.MaxAckPending = 1 // one at a time: in order, however many processes run
	config.MaxDeliver = -1   // with a limit, an outage would lose events
	return js.CreateOrUpdateConsumer(ctx, c.Stream, config)
}

// checkDurable returns the faults that need a restart, and logs the others. Without it, they can look like an idle stream.
func (c *Consumer) checkDurable(ctx context.Context, nc *nats.Conn, durable jetstream.Consumer) error {
	infoCtx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	info, err := durable.Info(infoCtx)
	switch {
	case ctx.Err() != nil:
		return nil
	case nc.IsClosed(): // for example, after NATS has refused the credentials
		return cmp.Or(nc.LastError(), nats.ErrConnectionClosed)
	case errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		return err
	case err != nil:
		slog.Warn("waiting for NATS", "consumer", c.Name, "error", err)
	case info.Config.MaxAckPending != 1 || info.Config.MaxDeliver > 0:
		return errors.New("its max_ack_pending or max_deliver was changed: restart this service, which resets them")
	case info.Paused:
		slog.Warn("the durable consumer is paused", "consumer", c.Name)
	}
	return nil
}

// failureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
type failureStreak struct {
	sequence    uint64
	isRejection bool
	count       int
}

func (f *failureStreak) add(msg jetstream.Msg, cause error) {
	next := failureStreak{isRejection: isRejection(cause), count: 1}
	if meta, err := msg.Metadata(); err == nil {
		next.sequence = meta.Sequence.Stream
	}
	if next.sequence == f.sequence && next.isRejection == f.isRejection {
		next.count += f.count
	}
	*f = next
}

// isRejection reports whether Postgres has refused a value, as opposed to being down, locked or not yet migrated.
func isRejection(err error) bool {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) {
		// pgx itself refuses a number that is too large for its column, and has no error type for that.
		return strings.Contains(err.Error(), "failed to encode args") && !strings.Contains(err.Error(), "cannot find encode plan")
	}
	lacksPartition := pgErr.Code == "23514" && pgErr.ConstraintName == ""
	isSequenceExhausted := pgErr.Code == "2200H"
	return rejectionCodes.MatchString(pgErr.Code) && !lacksPartition && !isSequenceExhausted
}

// rejectionCodes matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
var rejectionCodes = regexp.MustCompile(`^(22|23|54)`)

// handleMessage acknowledges the message once its effect or its dead letter is committed. Otherwise it asks for the message again.
func (c *Consumer) handleMessage(ctx context.Context, msg jetstream.Msg, failures *failureStreak) {
	event := newEvent(msg.Headers(), msg.Data())
	log := slog.With("consumer", c.Name, "event", event.ID)
	isNew, err := c.handleOnce(ctx, event)
	if err == nil {
		log.Info("handled", "again", !isNew)
	} else {
		failures.add(msg, err)
		if errors.Is(err, ErrMalformed) || failures.isRejection && failures.count >= maxRejections {
			err = c.saveDeadLetter(ctx, msg.Subject(), event, err)
		}
	}
	if err == nil {
		ackCtx, cancel := context.WithTimeout(ctx, checkInterval)
		defer cancel()
		err = msg.DoubleAck(ackCtx)
	} else {
		delay := min(firstDelay<<min(failures.count-1, 16), maxDelay)
		log.Warn("not handled yet", "again_in", delay, "error", err)
		err = msg.NakWithDelay(delay)
	}
	if err != nil {
		log.Warn("the ack may be lost: the event will be redelivered", "error", err)
	}
}

// handleOnce records the event and calls Do, in one transaction. For a repeat, it doesn't call Do, and returns false.
func (c *Consumer) handleOnce(ctx context.Context, e Event) (isNew bool, err error) {
	err = c.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) (err error) {
		isNew, err = c.claimEvent(ctx, tx, e)
		if err != nil || !isNew {
			return err
		}
		return c.Do(ctx, tx, e)
	})
	return isNew, err
}

// claimEvent records the event, and reports whether it still needs handling: it is new, or it is a replay of a dead letter.
// In the second case, it deletes that dead letter.
func (c *Consumer) claimEvent(ctx context.Context, tx pgx.Tx, e Event) (bool, error) {
	isNew, err := Record(ctx, tx, c.Name, e)
	if err != nil || isNew || e.Header.Get("Outbox-Replay") == "" {
		return isNew, err
	}
	deleted, err := tx.Exec(ctx, `delete from dead_letters where id =
		(select max(id) from dead_letters where (consumer, source, event_id, version) = ($1, $2, $3, $4))`, c.Name, e.Source, e.ID, e.Version)
	return deleted.RowsAffected() > 0, err
}

// Record writes the event to the inbox, and reports whether it is new. If another transaction is recording the same event, it waits.
func Record(ctx context.Context, tx pgx.Tx, consumer string, e Event) (isNew bool, err error) {
	if e.ID == "" {
		return false, fmt.Errorf("%w: it has no id", ErrMalformed)
	}
	_, sweptAt := parseMessageID(e.Header)
	inserted, err := tx.Exec(ctx, recordVersionSQL, consumer, e.Source, e.ID, e.Version, sweptAt)
	isNew = inserted.RowsAffected() > 0
	if err != nil || isNew || sweptAt == 0 {
		return isNew, err
	}
	err = tx.QueryRow(ctx, recordSweepSQL, consumer, e.Source, e.ID, e.Version, sweptAt).Scan(&isNew)
	if errors.Is(err, pgx.ErrNoRows) {
		return false, nil
	}
	return isNew, err
}

// latestVersionSQL finds the version of this id that was handled last.
const latestVersionSQL = `with latest as (
	select version, swept_at, handled_at from inbox
	where (consumer, source, event_id) = ($1, $2, $3) and version <> '' order by handled_at desc limit 1) `

// recordVersionSQL inserts an unknown version. If no sweep has sent it, $5 is 0, and it takes swept_at from the latest version.
const recordVersionSQL = latestVersionSQL + `insert into inbox (consumer, source, event_id, version, swept_at)
	values ($1, $2, $3, $4, case when $5::float8 = 0 and exists (select from latest) then (select swept_at from latest) else to_timestamp($5) end)
	on conflict do nothing`

// recordSweepSQL is for a known version that a sweep has sent. A row that goes from content A to B and back to A has the first version
// again. That is a new event, and the statement returns true. If the version is the latest, the same content was saved again: it returns false.
// It returns no row for a sweep that was seen before, or that is older than the latest version's.
// In an upgraded inbox, the latest version can lack swept_at. Its handled_at then serves as an upper bound.
const recordSweepSQL = latestVersionSQL + `update inbox set swept_at = to_timestamp($5), handled_at = now() from latest
	where (consumer, source, event_id, inbox.version) = ($1, $2, $3, $4)
		and (inbox.swept_at is null or inbox.swept_at < to_timestamp($5)) and coalesce(latest.swept_at, latest.handled_at) <= to_timestamp($5)
	returning inbox.version <> latest.version`

func newEvent(header nats.Header, data []byte) Event {
	return Event{Source: cmp.Or(header.Get("ce-source"), header.Get("Outbox-Origin-Id")), ID: EventID(header),
		Version: header.Get("Outbox-Version"), Type: header.Get("ce-type"), Data: data, Header: header}
}

// EventID returns the id of a message's event, which a replay keeps; empty if the message has none.
func EventID(header nats.Header) string {
	rowID, _ := parseMessageID(header)
	return cmp.Or(header.Get("ce-id"), rowID) // with OUTBOX_HEADERS=minimal, there is no ce-id
}

// sweepSuffix ends the message id of a row that fell due, or was pending again. Its number is a Unix time in microseconds, in base 36.
var sweepSuffix = regexp.MustCompile(`:sweep-([0-9a-z]{1,11})$`)

// parseMessageID returns the row's id, and the Unix time in seconds of the sweep that sent the message. The time is 0 for other messages.
func parseMessageID(header nats.Header) (rowID string, sweptAt float64) {
	id := cmp.Or(header.Get("Outbox-Id"), header.Get("Nats-Msg-Id"))
	if run := header.Get("Outbox-Replay"); run != "" {
		return strings.TrimSuffix(id, ":"+run), 0
	}
	suffix := sweepSuffix.FindStringSubmatch(id)
	if suffix == nil || header.Get("Outbox-Version") == "" {
		return id, 0
	}
	microseconds, _ := strconv.ParseInt(suffix[1], 36, 64) // the pattern matches only valid numbers
	return strings.TrimSuffix(id, suffix[0]), float64(microseconds) / 1e6
}

// saveDeadLetter stores the message, and records its event in the inbox, so that a repeat makes no second dead letter.
func (c *Consumer) saveDeadLetter(ctx context.Context, subject string, e Event, cause error) error {
	header, err := json.Marshal(e.Header)
	if err != nil {
		return err
	}
	insertLetter := func(ctx context.Context, tx pgx.Tx, source, id, version string) error {
		_, err := tx.Exec(ctx, `insert into dead_letters (consumer, source, event_id, version, subject, header, payload, error)
			values ($1, $2, $3, $4, $5, $6, $7, $8)`, c.Name, source, id, version, toASCII(subject), header, []byte(e.Data), toASCII(cause.Error()))
		return err
	}
	err = c.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		if isNew, err := c.claimEvent(ctx, tx, e); err != nil || !isNew {
			return err
		}
		return insertLetter(ctx, tx, e.Source, e.ID, e.Version)
	})
	if err != nil && (e.ID == "" || isRejection(err)) { // the inbox can't store the event's key
		err = c.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error { return insertLetter(ctx, tx, "", "", "") })
	}
	if err != nil {
		return fmt.Errorf("%w; and its dead letter can't be saved: %w", cause, err)
	}
	slog.Error("never handled: see the table dead_letters", "consumer", c.Name, "event", e.ID, "subject", subject, "error", cause)
	return nil
}

// retryDeadLetters makes one attempt at each dead letter whose column retry is true. A failure resets that column.
func (c *Consumer) retryDeadLetters(ctx context.Context) {
	for ctx.Err() == nil {
		id, err := c.retryOldestDeadLetter(context.WithoutCancel(ctx))
		switch {
		case id == 0 && errors.Is(err, pgx.ErrNoRows):
			return
		case err == nil:
			slog.Info("handled a dead letter", "consumer", c.Name, "id", id)
		case id != 0:
			slog.Error("a dead letter has failed again", "consumer", c.Name, "id", id, "error", err)
			err = c.noteFailedRetry(ctx, id, err)
		}
		if err != nil {
			slog.Warn("can't use the table dead_letters", "consumer", c.Name, "error", err)
			return
		}
	}
}

// retryOldestDeadLetter deletes a dead letter and calls Do, in one transaction. The id is 0 if it hasn't read a dead letter.
func (c *Consumer) retryOldestDeadLetter(ctx context.Context) (id int64, err error) {
	err = c.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		var isRecorded bool
		var headerJSON, payload []byte
		err := tx.QueryRow(ctx, `delete from dead_letters where id = (select min(id) from dead_letters where consumer = $1 and retry)
			returning id, event_id <> '', header, payload`, c.Name).Scan(&id, &isRecorded, &headerJSON, &payload)
		if err != nil {
			return err
		}
		var header nats.Header
		if err := json.Unmarshal(headerJSON, &header); err != nil {
			return err
		}
		event := newEvent(header, payload)
		if !isRecorded {
			if isNew, err := Record(ctx, tx, c.Name, event); err != nil || !isNew {
				return err
			}
		}
		return c.Do(ctx, tx, event)
	})
	return id, err
}

func (c *Consumer) noteFailedRetry(ctx context.Context, id int64, cause error) error {
	return c.runTransaction(ctx, func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `update dead_letters set retry = false, error = $2, failed_at = now() where id = $1`, id, toASCII(cause.Error()))
		return err
	})
}

var unprintable = regexp.MustCompile(`[^ -~]`)

// toASCII returns text that Postgres accepts in every encoding. An error can quote the very value that was rejected.
func toASCII(text string) string { return unprintable.ReplaceAllString(text, "?") }

// runTransaction commits if work succeeds within the timeout.
func (c *Consumer) runTransaction(ctx context.Context, work func(context.Context, pgx.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	overdue := time.AfterFunc(c.timeout()+time.Second, func() {
		slog.Error("the handler still runs after its timeout, and later events wait: it must return when its context ends", "consumer", c.Name)
	})
	defer overdue.Stop()
	options := pgx.TxOptions{BeginQuery: fmt.Sprintf(beginSQL, c.timeout().Milliseconds())}
	return pgx.BeginTxFunc(ctx, c.DB, options, func(tx pgx.Tx) error { return work(ctx, tx) })
}

// beginSQL begins a transaction and sets its timeouts, unless they are shorter already. Postgres then stops waiting and frees the locks,
// even if this process is frozen or its connection is gone.
const beginSQL = `begin; select set_config(name, '%[1]dms', true)
	from unnest(array['statement_timeout', 'lock_timeout', 'idle_in_transaction_session_timeout']) as name
	where current_setting(name)::interval not between '1ms' and '%[1]dms'`
