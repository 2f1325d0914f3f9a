package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/test/testenv/pgserver/child"
	"outbox-relay/internal/tools/bench/measure"
)

const shortestStream = "SHORTEST"

// withCarrier runs use next to the shortest way from a fresh outbox to the stream. Like the relay, it is a process of its own.
func (s *servers) withCarrier(ctx context.Context, b *broker, use func(*measure.Database) error) (err error) {
	d, err := s.outboxes.NewDatabase(ctx, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if err := d.CreateSlot(ctx, "shortest"); err != nil {
		return err
	}
	if _, err := b.js.CreateStream(ctx, jetstream.StreamConfig{Name: shortestStream, Subjects: []string{"shortest"}}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.js.DeleteStream(context.WithoutCancel(ctx), shortestStream)) }()
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(program, "carry", d.URL, d.Slot("shortest"), b.url())
	cmd.Stderr = os.Stderr
	carrier, err := child.Start(cmd, syscall.SIGKILL)
	if err != nil {
		return err
	}
	defer func() {
		_ = carrier.Signal(syscall.SIGKILL) // it may have ended
		<-carrier.Done()
	}()
	return use(d)
}

// carry publishes each insert as soon as it comes, until ctx ends. It checks, counts and records nothing, and waits for no
// answer: a relay's latency is compared with what is left.
func carry(ctx context.Context, postgresURL, slot, natsURL string) error {
	nc, err := nats.Connect(natsURL)
	if err != nil {
		return err
	}
	defer nc.Close()
	reading := discard.Reading{URL: postgresURL, Slot: slot, Publication: measure.Publication, Pace: discard.Waiting}
	conn, err := reading.Start(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for {
		message, err := conn.ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		data, ok := message.(*pgproto3.CopyData)
		if !ok || data.Data[0] != pglogrepl.XLogDataByteID {
			continue
		}
		wal, err := pglogrepl.ParseXLogData(data.Data[1:])
		if err != nil {
			return err
		}
		change, err := pglogrepl.Parse(wal.WALData)
		if err != nil {
			return err
		}
		if change.Type() == pglogrepl.MessageTypeInsert {
			if err := nc.Publish("shortest", wal.WALData); err != nil {
				return err
			}
		}
	}
}
