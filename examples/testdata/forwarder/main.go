// Forwarder writes an event for each one that it handles, in the same trace. It first tests its handler.
package main

import (
	"context"
	"database/sql"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay-examples/trace"
	"outbox-relay/inbox"
	"outbox-relay/inbox/inboxtest"
)

func handle(ctx context.Context, tx *sql.Tx, e inbox.Event) error {
	ctx = trace.Continue(ctx, e.Header)
	_, err := tx.ExecContext(ctx, `insert into events (aggregate_type, aggregate_id, event_type, payload, headers) values ('mail', $1, 'sent', $2, $3)`,
		e.Header.Get("ce-subject"), string(e.Data), trace.Headers(ctx))
	return err
}

func main() {
	ctx := context.Background()
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	must(err)
	tx, err := db.BeginTx(ctx, nil)
	must(err)
	must(inboxtest.Handle(ctx, tx, handle, inboxtest.Row{AggregateType: "order", AggregateID: "o-42", EventType: "placed", Payload: map[string]int{"order": 42}}))
	must(tx.QueryRowContext(ctx, `select 1 from events where aggregate_id = 'o-42' and payload = '{"order": 42}'`).Scan(new(int)))
	must(tx.Rollback())

	nc, err := nats.Connect(os.Getenv("NATS_URL"))
	must(err)
	js, err := jetstream.New(nc)
	must(err)
	consumer := inbox.Consumer{Name: "recorder", Stream: "EVENTS", Subject: "events.order.placed", Handler: inbox.SQL(db).Do(handle)}
	must(consumer.Run(ctx, js))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
