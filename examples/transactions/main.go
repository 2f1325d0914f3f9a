// Transactions handles the events of each transaction together, in one transaction of its own database. Run one process
// of it.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox"
)

const (
	// patience is how long a group waits for the rest of its transaction: longer than an outage of the relay.
	patience = 10 * time.Minute
	// timeout limits the work for one group. After it, the program exits with an error.
	timeout = time.Minute
	// heartbeat is how often NATS confirms an idle subscription.
	heartbeat = 2 * time.Second
)

// recorder writes events to the inbox. It doesn't run, since this program reads the stream itself.
var recorder = inbox.Consumer{Name: "transactions"}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	must(err)
	must(inbox.Install(ctx, db, ""))
	createTable(ctx, db)
	nc, err := nats.Connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL), nats.MaxReconnects(-1))
	must(err)
	js, err := jetstream.New(nc)
	must(err)
	for {
		stream, err := js.Stream(ctx, "EVENTS")
		if err == nil {
			err = consume(ctx, db, nc, stream)
		}
		if ctx.Err() != nil {
			return
		}
		if nc.IsClosed() || errors.Is(err, jetstream.ErrStreamNotFound) {
			must(errors.Join(err, nc.LastError()))
		}
		log.Print("resuming from the stored position: ", err)
		time.Sleep(time.Second)
	}
}

// consume handles groups from the stored position on. It returns at any interruption, since the stream may have been restored meanwhile.
func consume(ctx context.Context, db *pgxpool.Pool, nc *nats.Conn, stream jetstream.Stream) error {
	start, err := findStart(ctx, db, stream)
	if err != nil {
		return err
	}
	consumer, err := createReader(ctx, stream, start, 5*time.Minute)
	if err != nil {
		return err
	}
	messages, err := consumer.Messages(jetstream.PullHeartbeat(heartbeat))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Stop)()
	nc.SetDisconnectErrHandler(func(_ *nats.Conn, err error) {
		log.Print("waiting for NATS: ", err)
		messages.Stop()
	})
	var group []jetstream.Msg
	var received uint64
	for {
		msg, err := messages.Next(jetstream.NextMaxWait(patience))
		if errors.Is(err, nats.ErrTimeout) {
			// If NATS answers, the group's last event was parked, and nothing follows.
			if _, err = consumer.Info(ctx); err == nil {
				group = handle(ctx, db, group)
				continue
			}
		}
		if err != nil {
			return err
		}
		received++
		if meta, err := msg.Metadata(); err != nil || meta.Sequence.Consumer != received {
			return cmp.Or(err, errors.New("the deliveries have a gap"))
		}
		group = addToGroup(ctx, db, group, msg)
	}
}

// findStart returns the sequence after the last handled message. If that message hasn't expired, but is missing or has another
// timestamp, the stream may have been restored. findStart returns 1 then, and the inbox drops the events that were handled before.
func findStart(ctx context.Context, db *pgxpool.Pool, stream jetstream.Stream) (uint64, error) {
	last, storedAt := readPosition(ctx, db)
	state := stream.CachedInfo().State
	if last < max(state.FirstSeq, 1) {
		return last + 1, nil
	}
	next, err := describeNext(ctx, stream, last)
	if err != nil {
		return 0, fmt.Errorf("read message %d: %w", last, err)
	}
	if next != nil && next.Sequence.Stream == last && (storedAt == 0 || storedAt == next.Timestamp.UnixNano()) {
		return last + 1, nil
	}
	log.Printf("the stream no longer has the message that was handled as number %d: reading it from the start", last)
	return 1, nil
}

// describeNext returns the metadata of the first message from a sequence on, or nil. It doesn't use GetMsg, which can answer in
// base64: a leaf node cuts its link if that exceeds max_payload.
func describeNext(ctx context.Context, stream jetstream.Stream, sequence uint64) (*jetstream.MsgMetadata, error) {
	consumer, err := createReader(ctx, stream, sequence, 2*heartbeat)
	if err != nil || consumer.CachedInfo().NumPending == 0 {
		return nil, err
	}
	msg, err := consumer.Next(jetstream.FetchMaxWait(2 * heartbeat))
	if err != nil {
		return nil, err
	}
	return msg.Metadata()
}

// createReader returns a consumer that NATS deletes once it has been unused for that long. One with acks would deliver the beginning of
// a transaction again after its end.
func createReader(ctx context.Context, stream jetstream.Stream, start uint64, unused time.Duration) (jetstream.Consumer, error) {
	return stream.CreateConsumer(ctx, jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: start,
		AckPolicy: jetstream.AckNonePolicy, MemoryStorage: true, Replicas: 1, InactiveThreshold: unused})
}

func createTable(ctx context.Context, db *pgxpool.Pool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var isCurrent bool
	must(db.QueryRow(ctx, `select exists (select from pg_attribute where attrelid = to_regclass('consumed') and attname = 'stored_at')`).Scan(&isCurrent))
	if isCurrent {
		return // ALTER TABLE needs the table's owner, and waits for a running pg_dump
	}
	log.Print("creating or upgrading the table consumed")
	_, err := db.Exec(ctx, `create table if not exists consumed (consumer text primary key, sequence bigint not null);
		alter table consumed add column if not exists stored_at bigint`)
	must(err)
}

// readPosition returns the sequence of the last handled message, and when NATS stored it, in Unix nanoseconds. Each is 0 if it isn't known.
func readPosition(ctx context.Context, db *pgxpool.Pool) (sequence uint64, storedAt int64) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	must(db.QueryRow(ctx, `select coalesce(max(sequence), 0), coalesce(max(stored_at), 0) from consumed where consumer = 'transactions'`).
		Scan(&sequence, &storedAt))
	return sequence, storedAt
}

// addToGroup handles each group that the message completes, and returns the messages that still wait.
func addToGroup(ctx context.Context, db *pgxpool.Pool, group []jetstream.Msg, msg jetstream.Msg) []jetstream.Msg {
	if msg.Headers().Get("Outbox-Position") == "" || inbox.EventID(msg.Headers()) == "" {
		log.Printf("ignored a message on %s: it has no Outbox-Position or no id, so it isn't from the relay", msg.Subject())
		return group
	}
	if len(group) > 0 && transaction(msg) != transaction(group[0]) { // the last event was parked
		group = handle(ctx, db, group)
	}
	group = append(group, msg)
	if msg.Headers().Get("Outbox-Last") != "" || isFromTable(msg) {
		return handle(ctx, db, group)
	}
	return group
}

// isFromTable reports whether a backfill, a replay or a sweep has sent the message. Such events belong to no transaction.
func isFromTable(msg jetstream.Msg) bool {
	header := msg.Headers()
	isSwept := strings.Contains(cmp.Or(header.Get("Outbox-Id"), header.Get("Nats-Msg-Id")), ":sweep-")
	return strings.HasSuffix(transaction(msg), "/0/0") || header.Get("Outbox-Replay") != "" || isSwept
}

// transaction is the position without the event's number: all events of a transaction have the same.
func transaction(msg jetstream.Msg) string {
	position := msg.Headers().Get("Outbox-Position")
	return position[:strings.LastIndex(position, "/")]
}

// handle does the work for the events of a transaction, except those that were handled before, and stores where to
// continue after a restart. It returns an empty group.
func handle(ctx context.Context, db *pgxpool.Pool, group []jetstream.Msg) []jetstream.Msg {
	if len(group) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	must(pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		events := 0
		for _, msg := range group {
			// The key needs no source, since a stream with groups has only one outbox.
			event := inbox.Event{ID: inbox.EventID(msg.Headers()), Version: msg.Headers().Get("Outbox-Version"), Header: msg.Headers()}
			isNew, err := recorder.Record(ctx, tx, event)
			if err != nil {
				return err
			}
			if isNew {
				events++
			}
		}
		log.Printf("transaction %s: %d events", transaction(group[0]), events) // the work
		last, err := group[len(group)-1].Metadata()
		if err != nil {
			return err
		}
		_, err = tx.Exec(ctx, `insert into consumed values ('transactions', $1, $2) on conflict (consumer) do update set sequence = $1, stored_at = $2`,
			last.Sequence.Stream, last.Timestamp.UnixNano())
		return err
	}))
	return nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
