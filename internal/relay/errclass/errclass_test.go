package errclass

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint"
	"outbox-relay/decoder"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/replication"
	"outbox-relay/replication/pace"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

func postgresError(code string) error { return &pgconn.PgError{Code: code} }

// The relay retries after errors that can go away, and stops at those that waiting can't fix. Wrapping an error doesn't change its class.
func TestTransient(t *testing.T) {
	for _, c := range []struct {
		name string
		err  error
		want bool
	}{
		{"superseded", checkpoint.ErrSuperseded, true},
		{"commit only local", checkpoint.ErrNotReplicated, true},
		{"slot in use", fmt.Errorf("%w: %w", replication.ErrSlotInUse, postgresError("55006")), true},
		{"slot made by another", fmt.Errorf("%w: %w", replication.ErrSlotInUse, postgresError("42710")), true},
		{"no slot any more", replication.ErrNoSlot, true}, // the next session recreates the slot
		{"server shuts down", replication.ErrEnded, true},
		{"connection found broken", pace.ErrLost, true},
		{"slot's creator ended", fmt.Errorf("%w: %w", outbox.ErrSnapshotGone, postgresError("22023")), true},
		{"table rewritten", fmt.Errorf("read the backlog: %w", outbox.ErrRewritten), true},
		{"broker forgot", window.ErrForgotten, true},
		{"connection refused", &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, true},
		{"connection reset", &net.OpError{Op: "read", Err: syscall.ECONNRESET}, true},
		{"name not resolved", &net.DNSError{Err: "no such host"}, true},
		{"cut", io.ErrUnexpectedEOF, true},
		{"closed while an answer was read", pgconn.ErrConnClosed, true},
		{"deadline", context.DeadlineExceeded, true},
		{"no responders", nats.ErrNoResponders, true},
		{"no leader", fmt.Errorf("stream EVENTS %w", sink.ErrNoLeader), true},
		{"JetStream 503", &jetstream.APIError{Code: 503, ErrorCode: 10008}, true},
		{"admin shutdown", postgresError("57P01"), true},
		{"starting up", postgresError("57P03"), true},
		{"read only", postgresError("25006"), true},
		{"deadlock", postgresError("40P01"), true},
		{"serialization", postgresError("40001"), true},
		{"too many connections", postgresError("53300"), true},
		{"disk full", postgresError("53100"), true},
		{"I/O", postgresError("58030"), true},
		{"lock timeout", postgresError("55P03"), true},
		{"idle in transaction", postgresError("25P03"), true},
		{"transaction timeout", postgresError("25P04"), true},

		{"malformed", decoder.ErrMalformed, false},
		{"malformed, since it ended", fmt.Errorf("%w: %s", decoder.ErrMalformed, io.EOF.Error()), false},
		{"publication", replication.ErrPublication, false},
		{"publication's state", &fault.Error{}, false},
		{"stream", sink.ErrStream, false},
		{"stream, whatever its code", fmt.Errorf("%w: %w", sink.ErrStream, &jetstream.APIError{Code: 500, ErrorCode: 10074}), false},
		{"ambiguous", &window.AmbiguousError{}, false},
		{"no checkpoint", checkpoint.ErrNone, false},
		{"missing table", postgresError("42P01"), false},
		{"missing column", postgresError("42703"), false},
		{"no privilege", postgresError("42501"), false},
		{"wrong password", postgresError("28P01"), false},
		{"no such database", postgresError("3D000"), false},
		{"bad prerequisite", postgresError("55000"), false},
		{"constraint", postgresError("23514"), false},
		{"bug", postgresError("XX000"), false},
		{"anything else", errors.New("something"), false},
	} {
		for depth, err := range []error{c.err, fmt.Errorf("read from slot: %w", c.err), errors.Join(c.err, errors.New("closed"))} {
			if got := Of(err).Is(Transient); got != c.want {
				t.Errorf("%s, wrapped in way %d: transient is %v", c.name, depth, got)
			}
		}
	}
}
