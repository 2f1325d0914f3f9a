package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/pgserver"
)

const stream = "EVENTS"

// servers are all that runs: Postgres and NATS, and, each as a process of its
// own, the relay and the programs of examples/orders.
type servers struct {
	dir      string
	postgres *pgserver.Cluster
	sql      *pgx.Conn // for what the demo itself asks
	nats     *server.Server
	nc       *nats.Conn
	js       jetstream.JetStream
	tables   string     // the SQL of examples/orders
	page     string     // host:port of the relay's status page
	programs []*program // as they were started
}

// startServers returns what it has started also where it fails.
func startServers(ctx context.Context, out *printer) (*servers, error) {
	s := &servers{}
	var err error
	if s.dir, err = os.MkdirTemp("", "outbox-relay-demo-"); err != nil {
		return s, err
	}
	began := time.Now()
	tell := func(format string, args ...any) { out.detail("", format, args...) }
	// When a transaction was committed is told by Postgres: the latencies are exact.
	settings := map[string]string{"track_commit_timestamp": "on"}
	if s.postgres, err = pgserver.Start(ctx, pgserver.Options{Settings: settings, Logf: tell}); err != nil {
		return s, err
	}
	if s.sql, err = pgx.Connect(ctx, s.postgres.URL("postgres")); err != nil {
		return s, err
	}
	if err := s.startNATS(); err != nil {
		return s, fmt.Errorf("start NATS: %w", err)
	}
	out.step("started", "Postgres %d and NATS %s, for this demo only, in %.1f s", s.postgres.Version(), server.VERSION, time.Since(began).Seconds())
	return s, nil
}

// prepare makes what the demo runs.
func (s *servers) prepare(ctx context.Context, out *printer) error {
	port, err := pgserver.FreePort()
	if err != nil {
		return err
	}
	s.page = fmt.Sprintf("127.0.0.1:%d", port)
	if err := s.build(ctx, out); err != nil {
		return err
	}
	return s.migrate(ctx)
}

// lend runs a command that finds the servers in its environment, and their psql in its PATH.
func (s *servers) lend(ctx context.Context, out *printer, command []string) error {
	if err := s.addPsqlToPath(); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), "OUTBOX_POSTGRES_URL="+s.postgres.URL("postgres"),
		"OUTBOX_NATS_URL="+s.nats.ClientURL(), "NATS_URL="+s.nats.ClientURL())
	out.step("running", "%s; the servers stop when it exits", command[0])
	return cmd.Run()
}

// addPsqlToPath puts the server's psql first in PATH. It uses a link, since the server's folder
// can be /usr/bin, whose other programs would hide the user's.
func (s *servers) addPsqlToPath() error {
	bin := s.path("bin")
	if err := os.Mkdir(bin, 0o755); err != nil {
		return err
	}
	psql, err := filepath.Abs(filepath.Join(s.postgres.Bin(), "psql"))
	if err != nil {
		return err
	}
	if err := os.Symlink(psql, filepath.Join(bin, "psql")); err != nil {
		return err
	}
	return os.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
}

func (s *servers) startNATS() error {
	var err error
	s.nats, err = server.NewServer(&server.Options{ServerName: "demo", Host: "127.0.0.1", Port: server.RANDOM_PORT,
		JetStream: true, StoreDir: filepath.Join(s.dir, "nats"), NoSigs: true, NoLog: true})
	if err != nil {
		return err
	}
	s.nats.Start()
	if !s.nats.ReadyForConnections(30 * time.Second) {
		return errors.New("it accepts no connections")
	}
	if s.nc, err = nats.Connect(s.nats.ClientURL()); err != nil {
		return err
	}
	s.js, err = jetstream.New(s.nc)
	return err
}

func (s *servers) path(name string) string { return filepath.Join(s.dir, name) }

// workspace is none, whatever one the folder is in.
var workspace = []string{"GOWORK=off"}

// build builds the relay, and examples/orders, which is in a module of its own.
func (s *servers) build(ctx context.Context, out *printer) error {
	out.step("building", "the relay and examples/orders: a shop, its inventory and its email")
	root, err := machine.RunGo(ctx, ".", workspace, "list", "-f", "{{.Dir}}", "outbox-relay")
	if err != nil {
		return fmt.Errorf("find the repository (run the demo in it): %w", err)
	}
	examples := filepath.Join(root, "examples")
	_, relay := machine.RunGo(ctx, root, workspace, "build", "-buildvcs=false", "-o", s.path("outbox-relay"), ".")
	_, orders := machine.RunGo(ctx, examples, workspace, "build", "-buildvcs=false", "-o", s.path("orders"), "./orders")
	if err := errors.Join(relay, orders); err != nil {
		return err
	}
	tables, err := os.ReadFile(filepath.Join(examples, "orders", "tables.sql"))
	if err != nil {
		return err
	}
	s.tables = string(tables)
	return nil
}

// command is the relay's, with the configuration of the demo.
func (s *servers) command(args ...string) *exec.Cmd {
	cmd := exec.Command(s.path("outbox-relay"), args...)
	cmd.Env = []string{
		"OUTBOX_POSTGRES_URL=" + s.postgres.URL("postgres"),
		"OUTBOX_NATS_URL=" + s.nats.ClientURL(),
		"OUTBOX_STREAM=" + stream,
		"OUTBOX_HTTP_ADDR=" + s.page,
	}
	return cmd
}

func (s *servers) migrate(ctx context.Context) error {
	cmd := s.command("migrate")
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })
	defer stop()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("outbox-relay migrate: %w\n%s", err, bytes.TrimSpace(out))
	}
	return nil
}

// startRelay returns once the relay streams.
func (s *servers) startRelay(ctx context.Context) (*program, error) {
	return s.start(ctx, "the relay", s.command(), "msg=streaming")
}

// startOrders starts a service of examples/orders and returns once it is ready.
func (s *servers) startOrders(ctx context.Context, service, ready string, env ...string) (*program, error) {
	cmd := exec.Command(s.path("orders"), service)
	cmd.Env = append(env, "DATABASE_URL="+s.postgres.URL("postgres"), "NATS_URL="+s.nats.ClientURL())
	return s.start(ctx, "orders "+service, cmd, ready)
}

// awaitStored waits until the stream has so many events.
func (s *servers) awaitStored(ctx context.Context, n uint64) error {
	return wait.Until(ctx, 5*time.Millisecond, func() (bool, error) {
		stored, err := s.stored(ctx)
		return stored >= n, err
	})
}

func (s *servers) stored(ctx context.Context) (uint64, error) {
	info, err := s.js.Stream(ctx, stream)
	if err != nil {
		return 0, err
	}
	return info.CachedInfo().State.LastSeq, nil
}

// close stops everything, the last program first, and leaves nothing behind.
func (s *servers) close() error {
	var errs []error
	for _, p := range slices.Backward(s.programs) {
		errs = append(errs, p.stop())
	}
	if s.nc != nil {
		s.nc.Close()
	}
	if s.nats != nil {
		s.nats.Shutdown()
		s.nats.WaitForShutdown()
	}
	if s.sql != nil {
		_ = s.sql.Close(context.Background())
	}
	if s.postgres != nil {
		errs = append(errs, s.postgres.Close())
	}
	return errors.Join(append(errs, os.RemoveAll(s.dir))...)
}
