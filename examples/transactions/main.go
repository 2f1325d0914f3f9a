// Transactions handles the events of each transaction together, in one transaction of its own database. Run one process
// of it. The table inbox is that of ../orders/tables.sql.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay-examples/orders/inbox"
)

// patience is how long a group waits for the rest of its transaction: longer than an outage of the relay.
const patience = 10 * time.Minute

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	must(err)
	_, err = db.Exec(ctx, `create table if not exists consumed (consumer text primary key, sequence bigint not null)`)
	must(err)
	var last uint64
	must(db.QueryRow(ctx, `select coalesce(max(sequence), 0) from consumed where consumer = 'transactions'`).Scan(&last))

	nc, err := nats.Connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL), nats.MaxReconnects(-1))
	must(err)
	js, err := jetstream.New(nc)
	must(err)
	// A durable consumer would deliver the beginning of a transaction again after its end.
	consumer, err := js.OrderedConsumer(ctx, "EVENTS", jetstream.OrderedConsumerConfig{
		DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: last + 1,
	})
	must(err)
	messages, err := consumer.Messages()
	must(err)
	context.AfterFunc(ctx, messages.Stop)
	var group []jetstream.Msg
	for {
		msg, err := messages.Next(jetstream.NextMaxWait(patience))
		switch {
		case errors.Is(err, jetstream.ErrMsgIteratorClosed) && ctx.Err() != nil:
			return
		case errors.Is(err, nats.ErrTimeout): // the last event was parked, and nothing follows
			group = handle(ctx, db, group)
			continue
		}
		must(err)
		if msg.Headers().Get("Outbox-Position") == "" {
			log.Printf("ignored a message on %s: it has no Outbox-Position, so it isn't from the relay", msg.Subject())
			continue
		}
		if len(group) > 0 && transaction(msg) != transaction(group[0]) { // the last event was parked
			group = handle(ctx, db, group)
		}
		group = append(group, msg)
		if msg.Headers().Get("Outbox-Last") != "" || strings.HasSuffix(transaction(msg), "/0/0") { // 0/0: from the table
			group = handle(ctx, db, group)
		}
	}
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
	must(pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		events := 0
		for _, msg := range group {
			tag, err := tx.Exec(ctx, `insert into inbox (consumer, event_id, version) values ('transactions', $1, $2) on conflict do nothing`,
				inbox.EventID(msg.Headers()), msg.Headers().Get("Outbox-Version"))
			if err != nil {
				return err
			}
			events += int(tag.RowsAffected()) // 0: a replay of an event that was handled
		}
		log.Printf("transaction %s: %d events", transaction(group[0]), events) // the work
		last, err := group[len(group)-1].Metadata()
		if err != nil {
			return err
		}
		_, err = tx.Exec(ctx, `insert into consumed values ('transactions', $1) on conflict (consumer) do update set sequence = excluded.sequence`, last.Sequence.Stream)
		return err
	}))
	return nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
