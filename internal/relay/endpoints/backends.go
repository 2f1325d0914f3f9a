package endpoints

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
)

// closingTime is how long the relay may take to close a socket after it has told Postgres to end the connection.
const closingTime = time.Second

// Backend is the process of Postgres that serves one of a session's connections.
type Backend struct {
	Application string
	Session     postgres.Session

	socket net.Conn
	// closed is closed when the connection is.
	closed <-chan struct{}
}

func (b *Backend) isClosed() bool {
	select {
	case <-b.closed:
		return true
	default:
		return false
	}
}

// Backends lists the backends of a session's open connections. Safe for concurrent use.
type Backends struct {
	mu   sync.Mutex
	open []*Backend
}

// add lists a new connection, unless a pooler serves it with changing backends. It does nothing if b is nil.
func (b *Backends) add(application string, conn *pgconn.PgConn) {
	session := postgres.SessionOf(conn)
	if b == nil || !session.IsOwn {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.open = append(b.open, &Backend{Application: application, Session: session, socket: conn.Conn(), closed: conn.CleanupDone()})
}

func (b *Backends) list() []*Backend {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.open = slices.DeleteFunc(b.open, (*Backend).isClosed)
	return slices.Clone(b.open)
}

// FindLost asks over conn which of the backends no longer exist, although their connections are open. A standby finds none,
// since it knows nothing of the primary's processes. The result can include connections that the relay is closing: see ExcludeClosing.
//
// A restarted server can give a process id to another backend, which then has a later start time. The function behind
// pg_stat_activity is used because some services withhold that view.
func (b *Backends) FindLost(ctx context.Context, conn *pgx.Conn) (lost []*Backend, _ error) {
	backends := b.list()
	var pids, times []string
	for _, backend := range backends {
		pids = append(pids, backend.Session.PID)
		times = append(times, backend.Session.SeenAt)
	}
	rows, _ := conn.Query(ctx, `select place - 1 as lost from unnest($1::text[], $2::text[]) with ordinality as ours (pid, seen_at, place)
		where not pg_catalog.pg_is_in_recovery() and not exists (select from pg_catalog.pg_stat_get_activity(ours.pid::int)
			where (extract(epoch from backend_start) > seen_at::numeric) is not true)`, pids, times)
	places, err := pgx.CollectRows(rows, pgx.RowTo[int])
	for _, place := range places {
		lost = append(lost, backends[place])
	}
	return lost, err
}

// ExcludeClosing waits for closingTime, and returns the backends whose connections are still open, or none if ctx ends.
// The driver says goodbye to Postgres before it closes the socket, and in between the connection looks lost.
func ExcludeClosing(ctx context.Context, lost []*Backend) []*Backend {
	if len(lost) == 0 || wait.For(ctx, closingTime) != nil {
		return nil
	}
	return slices.DeleteFunc(lost, (*Backend).isClosed)
}

// Disconnect closes a backend's socket, so that the connection's owner gets the error of a broken network.
func (b *Backends) Disconnect(backend *Backend) {
	_ = backend.socket.Close()
	b.mu.Lock()
	defer b.mu.Unlock()
	b.open = slices.DeleteFunc(b.open, func(other *Backend) bool { return other == backend })
}
