package recording

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

// pipelineConn is the SQL connection for the queries that each event waits for. On the recorder's connection, they would queue
// behind the checkpoint's writes. CommitGate and Rows share it, and one goroutine uses it at a time.
type pipelineConn struct {
	conns  *endpoints.Conns
	tables outbox.Table
	// sql is nil while the connection isn't open.
	sql *pgx.Conn
	// hasCancelledWait is set when Postgres warns that a commit has stopped waiting for its synchronous standbys.
	hasCancelledWait bool
}

// use calls the function with the connection, and connects first if necessary. If an older connection turns out to be closed, as
// after an idle timeout, use connects again and repeats the call.
func (c *pipelineConn) use(ctx context.Context, use func(*pgx.Conn) error) error {
	if c.sql != nil {
		err := use(c.sql)
		if !c.sql.IsClosed() {
			return err
		}
	}
	if err := c.connect(ctx); err != nil {
		return err
	}
	return use(c.sql)
}

func (c *pipelineConn) connect(ctx context.Context) (err error) {
	settings := outbox.LookupSettings()
	// Commits here delay publishing, so they don't wait for standbys. commitOnStandbys overrides this for its own commit.
	settings["synchronous_commit"] = "local"
	// Force generic plans, since planning costs more than reading one row. Tables that are partitioned by time are an
	// exception: they need custom plans for partition pruning.
	if !slices.ContainsFunc(c.tables.All(), func(t outbox.Table) bool { return t.ByTime }) {
		settings["plan_cache_mode"] = "force_generic_plan"
	}
	config, err := c.conns.Config.SQLConfig("outbox-relay commits", settings)
	if err != nil {
		return err
	}
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		if postgres.IsCancelledStandbyWait(notice) {
			c.hasCancelledWait = true
		}
	}
	c.sql, err = c.conns.ConnectAgainWith(ctx, config)
	return err
}

func (c *pipelineConn) close() {
	endpoints.CloseSQL(c.sql)
	c.sql = nil
}
