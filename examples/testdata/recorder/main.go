// Recorder runs the inbox for tests. It inserts each event's payload into the table effects, and ignores a unique violation, as a careless
// handler might. STREAM and TIMEOUT_MILLIS are optional. recorder.ts does the same with the inbox in TypeScript.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay-examples/orders/inbox"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	must(err)
	nc, err := nats.Connect(os.Getenv("NATS_URL"), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	must(err)
	js, err := jetstream.New(nc)
	must(err)
	timeout, err := time.ParseDuration(cmp.Or(os.Getenv("TIMEOUT_MILLIS"), "0") + "ms")
	must(err)
	consumer := inbox.Consumer{Name: "recorder", Stream: cmp.Or(os.Getenv("STREAM"), "EVENTS"), Subject: "events.order.placed",
		DB: db, Do: insertEffect, Timeout: timeout}
	must(consumer.Run(ctx, js))
}

func insertEffect(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
	_, err := tx.Exec(ctx, `insert into effects (payload) values ($1)`, e.Data)
	if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && pgErr.Code == "23505" {
		return nil
	}
	return err
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
