// Command watermill is a shop that uses Watermill's outbox, and knows nothing of the relay. Run each part in a process of its own:
//
//	DATABASE_URL=postgres://… NATS_URL=nats://… watermill consume|forward|write
//
// To replace the forwarder, follow "A poller with a cursor" in docs/switching.md, with prepare.sql and handover.sql.
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill-nats/v2/pkg/nats"
	wsql "github.com/ThreeDotsLabs/watermill-sql/v4/pkg/sql"
	"github.com/ThreeDotsLabs/watermill/components/forwarder"
	"github.com/ThreeDotsLabs/watermill/message"
	_ "github.com/jackc/pgx/v5/stdlib"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	outboxTopic = "outbox" // its table is watermill_outbox
	ordersTopic = "orders" // the subject, and the name of its stream
	durable     = "shipping"
)

var logger = watermill.NewStdLogger(false, false)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	parts := map[string]func(context.Context, *sql.DB) error{"write": write, "forward": forward, "consume": consume}
	if len(os.Args) != 2 || parts[os.Args[1]] == nil {
		return errors.New("usage: watermill consume|forward|write")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	return errors.Join(parts[os.Args[1]](ctx, db), db.Close())
}

// write places about 100 orders per second.
func write(ctx context.Context, db *sql.DB) error {
	for pace := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-pace {
		if err := placeOrder(context.WithoutCancel(ctx), db); err != nil {
			return err
		}
	}
	return nil
}

func placeOrder(ctx context.Context, db *sql.DB) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	eventID := watermill.NewUUID()
	var order int
	if err := tx.QueryRowContext(ctx, `insert into orders (event_id) values ($1) returning id`, eventID).Scan(&order); err != nil {
		return err
	}
	table, err := wsql.NewPublisher(wsql.TxFromStdSQL(tx), wsql.PublisherConfig{SchemaAdapter: wsql.DefaultPostgreSQLSchema{}}, logger)
	if err != nil {
		return err
	}
	event := message.NewMessage(eventID, fmt.Appendf(nil, `{"order":%d,"product":"café"}`, order))
	event.Metadata.Set("order", strconv.Itoa(order))
	if err := forwarder.NewPublisher(table, forwarder.PublisherConfig{ForwarderTopic: outboxTopic}).Publish(ordersTopic, event); err != nil {
		return err
	}
	return tx.Commit()
}

// forward is the poller that the relay replaces. It creates the outbox.
func forward(ctx context.Context, db *sql.DB) error {
	table, err := wsql.NewSubscriber(wsql.BeginnerFromStdSQL(db), wsql.SubscriberConfig{
		SchemaAdapter:    wsql.DefaultPostgreSQLSchema{},
		OffsetsAdapter:   wsql.DefaultPostgreSQLOffsetsAdapter{},
		ConsumerGroup:    "forwarder",
		InitializeSchema: true,
		PollInterval:     100 * time.Millisecond,
	}, logger)
	if err != nil {
		return err
	}
	stream, err := nats.NewPublisher(nats.PublisherConfig{URL: os.Getenv("NATS_URL")}, logger)
	if err != nil {
		return err
	}
	poller, err := forwarder.NewForwarder(table, stream, logger, forwarder.Config{ForwarderTopic: outboxTopic})
	if err != nil {
		return err
	}
	return poller.Run(ctx)
}

// consume records each message that it gets. It creates the stream, and the shop's tables.
func consume(ctx context.Context, db *sql.DB) error {
	_, err := db.ExecContext(ctx, `create table if not exists orders (id serial primary key, event_id text not null);
		create table if not exists received (event_id text, order_id text, body text)`)
	if err != nil {
		return err
	}
	conn, err := natsgo.Connect(os.Getenv("NATS_URL"), natsgo.MaxReconnects(-1))
	if err != nil {
		return err
	}
	config := nats.SubscriberConfig{JetStream: nats.JetStreamConfig{AutoProvision: true, DurablePrefix: durable}}
	stream, err := nats.NewSubscriberWithNatsConn(conn, config.GetSubscriberSubscriptionConfig(), logger)
	if err != nil {
		return err
	}
	events, err := stream.Subscribe(ctx, ordersTopic)
	if err != nil {
		return err
	}
	log.Print("consuming")
	for err == nil {
		select {
		case event, isOpen := <-events:
			if !isOpen {
				return stream.Close()
			}
			err = recordEvent(ctx, db, event)
		case <-time.After(5 * time.Second):
			err = checkConsumer(ctx, conn)
		}
	}
	return err
}

func recordEvent(ctx context.Context, db *sql.DB, event *message.Message) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
	defer cancel()
	_, err := db.ExecContext(ctx, `insert into received values ($1, $2, $3)`, event.UUID, event.Metadata.Get("order"), string(event.Payload))
	if err != nil {
		return err
	}
	event.Ack()
	return nil
}

// checkConsumer returns the faults that need a restart, and logs the others. The subscription reports neither.
func checkConsumer(ctx context.Context, conn *natsgo.Conn) error {
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	consumer, err := js.PushConsumer(ctx, ordersTopic, durable)
	switch {
	case conn.IsClosed(), errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		return errors.Join(err, conn.LastError())
	case err != nil:
		log.Print("waiting for NATS: ", err)
	case !consumer.CachedInfo().PushBound:
		return errors.New("the consumer no longer delivers here: restart this process")
	}
	return nil
}
