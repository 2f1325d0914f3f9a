package endpoints

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// stalledSocket blocks in Close until resume is closed, like a thread that gets no CPU.
type stalledSocket struct {
	net.Conn
	resume <-chan struct{}
}

func (s stalledSocket) Close() error {
	<-s.resume
	return s.Conn.Close()
}

func TestClosingConnectionIsNotLost(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	url := testenv.Database(t, testenv.Postgres(t))
	config := Config{Postgres: func() (string, error) { return url, nil }, Backends: new(Backends)}
	connect := func(application string) *pgx.Conn {
		sqlConfig, err := config.SQLConfig(application, nil)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := pgx.ConnectConfig(t.Context(), sqlConfig)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	probe := connect("probe")
	defer CloseSQL(probe)
	terminated := connect("terminated")
	defer CloseSQL(terminated)
	if _, err := probe.Exec(t.Context(), `select pg_terminate_backend($1)`, terminated.PgConn().PID()); err != nil {
		t.Fatal(err)
	}

	resume := make(chan struct{})
	config.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := new(net.Dialer).DialContext(ctx, network, address)
		return stalledSocket{Conn: socket, resume: resume}, err
	}
	closing := connect("closing")
	var owner sync.WaitGroup
	defer owner.Wait()
	owner.Go(func() { CloseSQL(closing) })
	finishClosing := sync.OnceFunc(func() { close(resume) })
	defer finishClosing()

	var lost []*Backend
	testenv.Eventually(t, "both backends to end", func() bool {
		var err error
		lost, err = config.Backends.FindLost(t.Context(), probe)
		return err == nil && len(lost) == 2
	})
	time.AfterFunc(closingTime/20, finishClosing)
	lost = ExcludeClosing(t.Context(), lost)
	if len(lost) != 1 || lost[0].Application != "terminated" {
		t.Errorf("%d connections count as lost, want only the terminated one", len(lost))
	}
}
