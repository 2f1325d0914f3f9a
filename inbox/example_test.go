package inbox_test

import (
	"context"
	"encoding/json"
	"expvar"
	"fmt"
	"log"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox"
)

// A program gets these from pgxpool.New and jetstream.New.
var (
	db *pgxpool.Pool
	js jetstream.JetStream
)

// This consumer writes a mail for each order. An event whose payload isn't an order becomes a dead letter.
func ExampleConsumer() {
	ctx := context.Background()
	if err := inbox.Install(ctx, db, ""); err != nil {
		log.Fatal(err)
	}
	consumer := inbox.Consumer{Name: "email", Stream: "EVENTS", Subject: "events.order.placed", DB: db,
		Do: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
			var order struct{ Customer string }
			if err := json.Unmarshal(e.Data, &order); err != nil {
				return fmt.Errorf("%w: %w", inbox.ErrMalformed, err)
			}
			_, err := tx.Exec(ctx, `insert into mails (recipient) values ($1)`, order.Customer)
			return err
		}}
	if err := consumer.Run(ctx, js); err != nil {
		log.Fatal(err)
	}
}

// This consumer writes up to 100 events with one statement.
func ExampleConsumer_batches() {
	consumer := inbox.Consumer{Name: "archive", Stream: "EVENTS", DB: db, Batch: 100,
		DoBatch: func(ctx context.Context, tx pgx.Tx, events []inbox.Event) error {
			payloads := make([]json.RawMessage, len(events))
			for i, e := range events {
				payloads[i] = e.Data
			}
			_, err := tx.Exec(ctx, `insert into archive (payload) select unnest($1::jsonb[])`, payloads)
			return err
		}}
	if err := consumer.Run(context.Background(), js); err != nil {
		log.Fatal(err)
	}
}

// This consumer counts its outcomes. Alert on those with the result dead_letter.
func ExampleConsumer_metrics() {
	outcomes := expvar.NewMap("inbox_outcomes")
	consumer := inbox.Consumer{Name: "archive", Stream: "EVENTS", DB: db,
		Do: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
			_, err := tx.Exec(ctx, `insert into archive (payload) values ($1)`, e.Data)
			return err
		},
		OnOutcome: func(o inbox.Outcome) { outcomes.Add(string(o.Result), 1) }}
	if err := consumer.Run(context.Background(), js); err != nil {
		log.Fatal(err)
	}
}
