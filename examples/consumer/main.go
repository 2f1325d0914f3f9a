// Consumer prints the events of orders. It waits out an outage of NATS, and exits with an error if it needs a restart.
package main

import (
	"cmp"
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	nc, err := nats.Connect(cmp.Or(os.Getenv("NATS_URL"), nats.DefaultURL), nats.MaxReconnects(-1))
	must(err)
	nc.SetDisconnectErrHandler(func(_ *nats.Conn, err error) { log.Print("waiting for NATS: ", err) })
	js, err := jetstream.New(nc)
	must(err)
	config := jetstream.ConsumerConfig{Durable: "printer"}
	if existing, err := js.Consumer(ctx, "EVENTS", config.Durable); err == nil {
		config = existing.CachedInfo().Config // an operator may have chosen where it starts, or added filters
	}
	if config.FilterSubjects == nil {
		config.FilterSubject = "events.order.>"
	}
	config.MaxAckPending = 1 // one at a time: in order
	consumer, err := js.CreateOrUpdateConsumer(ctx, "EVENTS", config)
	must(err)
	consuming, err := consumer.Consume(func(msg jetstream.Msg) {
		// A message can come again. See ../../inbox for handling each event once.
		log.Printf("%s %s %s", msg.Headers().Get("ce-id"), msg.Subject(), msg.Data())
		must(msg.Ack())
	}, jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) {
		log.Print(err)
		if _, err := consumer.Info(ctx); errors.Is(err, jetstream.ErrConsumerNotFound) || errors.Is(err, jetstream.ErrStreamNotFound) {
			log.Fatal(err)
		}
	}))
	must(err)
	select {
	case <-ctx.Done():
		_ = nc.FlushTimeout(time.Second) // if the last ack is lost, its message comes again
	case <-consuming.Closed():
		log.Fatal("stopped: the consumer was deleted, or the connection is closed; the connection's last error: ", nc.LastError())
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
