// Package measure is what internal/tools/bench and internal/tools/bench/costs share: a throw-away Postgres, databases
// in it that have an outbox, backlogs to be read from them, and tables of figures. A measurement
// gets a database of its own, so that it never finds what an earlier one has left.
package measure

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/migrations"
)

// Publication is the relay's, which is in every database.
const Publication = "outbox_relay"

// Server is a throw-away Postgres. It is for one goroutine.
type Server struct {
	Postgres  *pgserver.Cluster
	admin     *pgx.Conn       // to the database postgres
	templates map[string]bool // databases that are there to be copied
	databases int             // how many copies were made
}

// Start starts a server whose checkpoints and vacuum come only when they are asked for. The
// settings are for postgresql.conf, over the usual ones.
func Start(ctx context.Context, settings map[string]string) (*Server, error) {
	all := map[string]string{"shared_buffers": "512MB", "max_wal_size": "8GB", "checkpoint_timeout": "1h", "autovacuum": "off"}
	maps.Copy(all, settings)
	cluster, err := pgserver.Start(ctx, pgserver.Options{Settings: all})
	if err != nil {
		return nil, err
	}
	s := &Server{Postgres: cluster, templates: map[string]bool{}}
	if s.admin, err = pgx.Connect(ctx, cluster.URL("postgres")); err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	return s, nil
}

// Close ends the server. Its databases are gone.
func (s *Server) Close() error { return s.Postgres.Close() }

// Admin runs statements in the database postgres.
func (s *Server) Admin(ctx context.Context, statements ...string) error {
	return postgres.Each(ctx, s.admin, statements...)
}

// Database is an outbox of its own.
type Database struct {
	URL    string
	SQL    *pgx.Conn
	name   string
	server *Server
}

// NewDatabase makes a database whose table has so many published rows; 0: a fresh one. It is a
// copy of a template's files, since a large one's pages would be WAL that walsenders read.
func (s *Server) NewDatabase(ctx context.Context, history int) (*Database, error) {
	return s.copyTemplate(ctx, fmt.Sprintf("outbox_%d", history), func(conn *pgx.Conn) error {
		target := migrations.Target{Schema: "public", Table: "events", Publication: Publication}
		if err := migrations.Up(ctx, conn.Config(), target, slog.New(slog.DiscardHandler)); err != nil || history == 0 {
			return err
		}
		return WriteHistory(ctx, conn, history)
	})
}

// NewOwnDatabase is NewDatabase with an application's table, whose ids are of type uuid or bigint. It is not migrated.
func (s *Server) NewOwnDatabase(ctx context.Context, history int, idType string) (*Database, error) {
	return s.copyTemplate(ctx, fmt.Sprintf("own_%s_%d", idType, history), func(conn *pgx.Conn) error {
		return postgres.Each(ctx, conn, append(createOwnTable(history, idType), `vacuum (analyze) events`)...)
	})
}

// NewScheduledDatabase is NewOwnDatabase with bigint ids, the column due_at and an index for the sweep. So many rows are due in a month.
func (s *Server) NewScheduledDatabase(ctx context.Context, history, scheduled int) (*Database, error) {
	return s.copyTemplate(ctx, fmt.Sprintf("scheduled_%d_%d", history, scheduled), func(conn *pgx.Conn) error {
		return postgres.Each(ctx, conn, append(createOwnTable(history, "bigint"),
			`alter table events add due_at timestamptz`,
			fmt.Sprintf(`insert into events (due_at, aggregate_type, aggregate_id, event_type, payload)
				select now() + interval '30 days' + i * interval '1 s', 'trial', 'trial-' || i, 'expired', to_jsonb(repeat(md5(i::text), 6)) from generate_series(1, %d) i`, scheduled),
			`create index on events (due_at) where status = 'pending'`,
			`vacuum (analyze) events`)...)
	})
}

// createOwnTable returns the statements for an application's table with so many published rows.
func createOwnTable(history int, idType string) []string {
	generator := map[string]string{"uuid": "default gen_random_uuid()", "bigint": "generated always as identity"}[idType]
	return []string{
		`create table events (id ` + idType + ` primary key ` + generator + `, aggregate_type text, aggregate_id text, event_type text, payload jsonb,
			status text not null default 'pending', created_at timestamptz not null default now(), published_at timestamptz)`,
		fmt.Sprintf(`insert into events (status, published_at, aggregate_type, aggregate_id, event_type, payload)
			select 'published', now(), 'order', 'order-' || i / 100, 'created', to_jsonb(repeat(md5(i::text), 6)) from generate_series(1, %d) i`, history),
	}
}

// NewPolledDatabase is NewDatabase with the plain table and the partial index that a poller needs.
func (s *Server) NewPolledDatabase(ctx context.Context, history int) (*Database, error) {
	return s.copyTemplate(ctx, fmt.Sprintf("polled_%d", history), func(conn *pgx.Conn) error {
		return postgres.Each(ctx, conn,
			`create table events (id bigserial primary key, aggregate_type text, aggregate_id text, event_type text, payload jsonb,
				created_at timestamptz default now(), processed_at timestamptz)`,
			`create index on events (id) where processed_at is null`,
			fmt.Sprintf(`insert into events (processed_at, payload) select now(), to_jsonb(repeat(md5(i::text), 6)) from generate_series(1, %d) i`, history),
			`vacuum (analyze) events`)
	})
}

// NewRoutedDatabase makes a database with an empty table like that of Debezium's outbox router. It has the router's column types,
// but the table and column names of our other benchmarks.
func (s *Server) NewRoutedDatabase(ctx context.Context) (*Database, error) {
	return s.copyTemplate(ctx, "routed", func(conn *pgx.Conn) error {
		return postgres.Each(ctx, conn, `create table events (id uuid primary key default gen_random_uuid(),
			aggregate_type varchar(255) not null, aggregate_id varchar(255) not null, event_type varchar(255) not null, payload jsonb)`)
	})
}

// copyTemplate returns a new copy of a database that fill prepares once.
func (s *Server) copyTemplate(ctx context.Context, template string, fill func(*pgx.Conn) error) (*Database, error) {
	err := s.ensureTemplate(ctx, template, fill)
	if err != nil {
		return nil, fmt.Errorf("make the template: %w", err)
	}
	s.databases++
	name := fmt.Sprintf("measure_%d", s.databases)
	if err := s.Admin(ctx, fmt.Sprintf(`create database %s template %s strategy file_copy`, name, template)); err != nil {
		return nil, err
	}
	d := &Database{URL: s.Postgres.URL(name), name: name, server: s}
	d.SQL, err = pgx.Connect(ctx, d.URL)
	return d, err
}

func (s *Server) ensureTemplate(ctx context.Context, name string, fill func(*pgx.Conn) error) error {
	if s.templates[name] {
		return nil
	}
	if err := s.Admin(ctx, `create database `+name); err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, s.Postgres.URL(name))
	if err != nil {
		return err
	}
	s.templates[name] = true
	return errors.Join(fill(conn), conn.Close(ctx))
}

// Slot is the name of a reader's slot: names are the cluster's.
func (d *Database) Slot(reader any) string { return fmt.Sprintf("%s_%v", d.name, reader) }

// CreateSlot makes a slot for each reader.
func (d *Database) CreateSlot(ctx context.Context, readers ...any) error {
	for _, reader := range readers {
		if _, err := d.SQL.Exec(ctx, `select pg_create_logical_replication_slot($1, 'pgoutput')`, d.Slot(reader)); err != nil {
			return err
		}
	}
	return nil
}

// RestartServer restarts Postgres, and connects again.
func (d *Database) RestartServer(ctx context.Context) error {
	cluster := d.server.Postgres
	if err := errors.Join(d.SQL.Close(ctx), d.server.admin.Close(ctx), cluster.Stop(ctx, pgserver.Fast), cluster.Restart(ctx)); err != nil {
		return err
	}
	admin, err := pgx.Connect(ctx, cluster.URL("postgres"))
	if err != nil {
		return err
	}
	d.server.admin = admin
	conn, err := pgx.Connect(ctx, d.URL)
	if err == nil {
		d.SQL = conn
	}
	return err
}

// Drop removes the database and its slots, and ends all its sessions.
func (d *Database) Drop(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	return errors.Join(d.SQL.Close(ctx), d.server.Postgres.DropDatabase(ctx, d.name))
}
