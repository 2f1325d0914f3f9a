// Pool is the limit that benchmarks compare the inbox's concurrency with. Its CONCURRENCY workers have the recorder's effects and claims,
// but keep no order, and take no care of failures.
package main

import (
	"context"
	"log"
	"os"
	"strconv"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox"
)

func main() {
	ctx := context.Background()
	workers, err := strconv.Atoi(os.Getenv("CONCURRENCY"))
	must(err)
	config, err := pgxpool.ParseConfig(os.Getenv("DATABASE_URL"))
	must(err)
	config.MaxConns = int32(workers)
	db, err := pgxpool.NewWithConfig(ctx, config)
	must(err)
	nc, err := nats.Connect(os.Getenv("NATS_URL"))
	must(err)
	js, err := jetstream.New(nc)
	must(err)
	consumer, err := js.CreateConsumer(ctx, "EVENTS", jetstream.ConsumerConfig{Durable: "recorder"})
	must(err)

	messages := make(chan jetstream.Msg)
	_, err = consumer.Consume(func(msg jetstream.Msg) { messages <- msg })
	must(err)
	for range workers {
		go func() {
			for msg := range messages {
				must(pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error { return handle(ctx, tx, msg) }))
				must(msg.Ack())
			}
		}()
	}
	select {}
}

func handle(ctx context.Context, tx pgx.Tx, msg jetstream.Msg) error {
	consumer := inbox.Consumer{Name: "recorder"}
	isNew, err := consumer.Record(ctx, tx, inbox.Event{ID: inbox.EventID(msg.Headers()), Header: msg.Headers()})
	if isNew {
		_, err = tx.Exec(ctx, `insert into effects (payload) values ($1)`, msg.Data())
	}
	return err
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
