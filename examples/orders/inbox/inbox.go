// Package inbox handles each event of a JetStream stream once, however often it
// comes: the event's id and version are kept in one transaction with its effect.
package inbox

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// ackWait is how long a message stays with a consumer that does not answer.
	// Nothing else is delivered meanwhile, so it is short.
	ackWait = 5 * time.Second
	// patience bounds the work for one message; it ends before the message comes again.
	patience = 4 * time.Second

	firstDelay, lastDelay = 100 * time.Millisecond, time.Minute
)

// ErrMalformed: the event can never be handled. Any other error is taken for one
// that passes.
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

// sweepSuffix ends the message id of a row that fell due, or was pending again.
var sweepSuffix = regexp.MustCompile(`:sweep-[0-9a-z]+$`)

// EventID returns the id of a message's event, which a replay keeps; empty if the message has none.
func EventID(header nats.Header) string {
	if id := header.Get("ce-id"); id != "" {
		return id
	}
	id := cmp.Or(header.Get("Outbox-Id"), header.Get("Nats-Msg-Id")) // with OUTBOX_HEADERS=minimal
	if run := header.Get("Outbox-Replay"); run != "" {
		return strings.TrimSuffix(id, ":"+run)
	}
	if header.Get("Outbox-Version") != "" {
		return sweepSuffix.ReplaceAllString(id, "")
	}
	return id
}

// Consumer is a durable consumer with an inbox. Several processes can run the same.
type Consumer struct {
	Name    string // in the inbox: consumers of several partitions share it
	Durable string // name of the durable consumer; empty: Name
	Stream  string
	Subject string    // wildcards allowed
	From    time.Time // a new durable consumer starts with the events stored since; zero: with the oldest
	DB      *pgxpool.Pool
	Do      func(context.Context, pgx.Tx, Event) error
}

// Run handles events in commit order until ctx ends, and returns when the one at
// hand is done. The stream must be there: the relay makes it in its first run.
func (c *Consumer) Run(ctx context.Context, js jetstream.JetStream) error {
	config := jetstream.ConsumerConfig{
		Durable: cmp.Or(c.Durable, c.Name), FilterSubject: c.Subject, AckWait: ackWait,
		MaxAckPending: 1, // one at a time: in order
	}
	if !c.From.IsZero() {
		config.DeliverPolicy, config.OptStartTime = jetstream.DeliverByStartTimePolicy, &c.From
	}
	durable, err := js.CreateOrUpdateConsumer(ctx, c.Stream, config)
	if err != nil {
		return fmt.Errorf("consumer %s of stream %s: %w", c.Name, c.Stream, err)
	}
	messages, err := durable.Messages()
	if err != nil {
		return fmt.Errorf("consumer %s: %w", c.Name, err)
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Drain)()
	slog.Info("consuming", "consumer", c.Name)
	for {
		msg, err := messages.Next()
		switch {
		case err == nil:
			c.take(context.WithoutCancel(ctx), msg)
		case errors.Is(err, jetstream.ErrMsgIteratorClosed) && ctx.Err() != nil:
			return nil
		case errors.Is(err, jetstream.ErrNoHeartbeat):
			// A server that is away comes back. A consumer that is gone with its stream doesn't.
			_, err := durable.Info(ctx)
			if errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound) {
				return fmt.Errorf("consumer %s: %w", c.Name, err)
			}
		default:
			return fmt.Errorf("consumer %s: %w", c.Name, err)
		}
	}
}

// take handles a message and answers it. An answer that is lost lets it come again.
func (c *Consumer) take(ctx context.Context, msg jetstream.Msg) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	header := msg.Headers()
	event := Event{ID: EventID(header), Version: header.Get("Outbox-Version"), Type: header.Get("ce-type"), Data: msg.Data(), Header: header}
	event.Source = cmp.Or(header.Get("ce-source"), header.Get("Outbox-Origin-Id"))
	log := slog.With("consumer", c.Name, "event", event.ID)
	again, err := c.once(ctx, event)
	switch {
	case err == nil:
		log.Info("handled", "again", again)
		err = msg.DoubleAck(ctx)
	case errors.Is(err, ErrMalformed):
		log.Error("never handled", "subject", msg.Subject(), "error", err)
		err = msg.TermWithReason(err.Error())
	default:
		delay := delay(msg)
		log.Warn("not handled yet", "again_in", delay, "error", err)
		err = msg.NakWithDelay(delay)
	}
	if err != nil {
		log.Warn("the ack may be lost: the event will be redelivered", "error", err)
	}
}

// once does the work for an event and keeps its id, both or neither. An event
// that comes again changes nothing, also while another process works for it.
func (c *Consumer) once(ctx context.Context, e Event) (again bool, err error) {
	if e.ID == "" {
		return false, fmt.Errorf("%w: it has no id", ErrMalformed)
	}
	err = pgx.BeginFunc(ctx, c.DB, func(tx pgx.Tx) error {
		kept, err := tx.Exec(ctx, `insert into inbox (consumer, source, event_id, version) values ($1, $2, $3, $4) on conflict do nothing`,
			c.Name, e.Source, e.ID, e.Version)
		if err != nil {
			return err
		}
		if again = kept.RowsAffected() == 0; again {
			return nil
		}
		return c.Do(ctx, tx, e)
	})
	return again, err
}

// delay doubles with each delivery.
func delay(msg jetstream.Msg) time.Duration {
	meta, err := msg.Metadata()
	if err != nil {
		return lastDelay
	}
	return min(firstDelay<<min(meta.NumDelivered-1, 16), lastDelay)
}
