package main

// The poller is the baseline: the program that people write instead of using a relay. It keeps no commit
// order, and repeats events after a crash.

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
)

const (
	pollBatch = 1000                   // rows per transaction
	pollPause = 100 * time.Millisecond // after a batch that wasn't full
)

// poll publishes the rows of a measure.Server.NewPolledDatabase until ctx ends.
func poll(ctx context.Context, postgresURL, natsURL string) error {
	conn, err := pgx.Connect(ctx, postgresURL)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	nc, err := nats.Connect(natsURL)
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	for err == nil {
		var rows int
		err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) (err error) {
			rows, err = publishBatch(ctx, tx, js)
			return err
		})
		if err == nil && rows < pollBatch {
			err = wait.For(ctx, pollPause)
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// publishBatch publishes the oldest pending rows without waiting for each, marks them, and returns their number.
func publishBatch(ctx context.Context, tx pgx.Tx, js jetstream.JetStream) (int, error) {
	var (
		id      int64
		subject string
		payload []byte
		ids     []int64
		acks    []jetstream.PubAckFuture
	)
	rows, _ := tx.Query(ctx, `select id, concat_ws('.', 'events', aggregate_type, event_type), payload from events
		where processed_at is null order by id limit $1 for update skip locked`, pollBatch)
	_, err := pgx.ForEachRow(rows, []any{&id, &subject, &payload}, func() error {
		ack, err := js.PublishAsync(subject, payload, jetstream.WithMsgID(strconv.FormatInt(id, 10)))
		ids = append(ids, id)
		acks = append(acks, ack)
		return err
	})
	if err != nil || len(ids) == 0 {
		return 0, err
	}
	for _, ack := range acks {
		select {
		case <-ack.Ok():
		case err := <-ack.Err():
			return 0, err
		}
	}
	_, err = tx.Exec(ctx, `update events set processed_at = now() where id = any ($1)`, ids)
	return len(ids), err
}
