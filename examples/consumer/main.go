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
	defer nc.Close()
	js, err := jetstream.New(nc)
	must(err)
	// An existing consumer keeps its settings, since an operator may have recreated it. Change them with `nats consumer edit`.
	consumer, err := js.Consumer(ctx, "EVENTS", "printer")
	if errors.Is(err, jetstream.ErrConsumerNotFound) {
		consumer, err = js.CreateConsumer(ctx, "EVENTS", jetstream.ConsumerConfig{
			Durable: "printer", FilterSubject: "events.order.>", MaxAckPending: 1, // one at a time: in order
		})
	}
	must(err)
	for ctx.Err() == nil {
		msg, err := consumer.Next(jetstream.FetchContext(ctx))
		if err == nil {
			// A message can come again. See ../orders/inbox for handling each event once.
			log.Printf("%s %s %s", msg.Headers().Get("ce-id"), msg.Subject(), msg.Data())
			must(msg.Ack())
			continue
		}
		_, infoErr := consumer.Info(ctx)
		if nc.IsClosed() || errors.Is(infoErr, jetstream.ErrConsumerNotFound) || errors.Is(infoErr, jetstream.ErrStreamNotFound) {
			must(errors.Join(infoErr, nc.LastError()))
		}
		if !errors.Is(err, nats.ErrTimeout) && ctx.Err() == nil { // a timeout means that there are no events
			log.Print("waiting for NATS: ", err)
			time.Sleep(time.Second)
		}
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
