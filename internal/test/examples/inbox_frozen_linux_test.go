package examples

// This file tests clients that stop in the middle of a statement, where Postgres's usual limits don't apply.

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"outbox-relay/internal/test/testenv"
)

// claimAndStall claims the event 1 on a new connection, and then sends a statement without waiting for its end.
func (s *shop) claimAndStall(statement string) *pgconn.PgConn {
	conn := s.connect().PgConn()
	_, err := conn.Exec(s.Context(), `begin; select inbox_limit(2000); select inbox_claim('recorder', 'ce-id: 1')`).ReadAll()
	s.must(err)
	pipeline := conn.StartPipeline(s.Context())
	pipeline.SendQueryParams(statement, nil, nil, nil, nil)
	s.must(pipeline.Flush())
	return conn
}

func (s *shop) requireSessionEnds(conn *pgconn.PgConn) {
	s.awaitCount(0, fmt.Sprint(`select count(*) from pg_stat_activity where pid = `, conn.PID()))
	s.require(0, `select count(*) from inbox`)
}

func TestInboxLimitEndsACopyOfALostHost(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.installInbox()
	conn := s.claimAndStall(`copy inbox_leases from stdin`)
	s.awaitCount(1, `select count(*) from pg_stat_progress_copy where datname = current_database()`)
	socket, err := conn.Conn().(*net.TCPConn).SyscallConn()
	s.must(err)
	dropAllPackets := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET}}
	s.must(socket.Control(func(fd uintptr) {
		s.must(unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAllPackets))
	}))
	s.requireSessionEnds(conn)
}

func TestInboxLimitEndsAResultThatNobodyReads(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.installInbox()
	s.requireSessionEnds(s.claimAndStall(`select repeat('x', 1000000) from generate_series(1, 100)`))
}

func TestInboxLimitEndsAnIncompletePipeline(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setupOn(t, testenv.OwnPostgresSince(t, 17, nil).URL("postgres"))
	s.installInbox()
	s.requireSessionEnds(s.claimAndStall(`select 1`))
}

// No setting of Postgres ends a COPY whose client is alive, and sends nothing.
func TestInboxNamesAFrozenCopy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		p := l.startRecorder()
		frozen := l.claimAndStall(`copy effects from stdin`)
		l.sendPlaced("1")
		remedy := fmt.Sprintf("select pg_terminate_backend(%d);", frozen.PID())
		p.WaitLog(remedy)
		l.exec(remedy)
		l.requireHandled("1")
		if n := strings.Count(p.Logs(), "pg_terminate_backend"); n != 1 {
			t.Errorf("the log names a backend %d times", n)
		}
	})
}
