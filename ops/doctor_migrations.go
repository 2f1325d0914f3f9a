package ops

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/migrations"
	"outbox-relay/outbox"
)

// checkMigrations reports the differences that migrate would fix or refuse. It returns whether the tables and
// functions that later checks use exist, up to date or not.
func (e *examination) checkMigrations(ctx context.Context) bool {
	t := e.Config.Table
	unusable := t.CheckOwnTables(ctx, e.sql)
	lacking, err := t.Lacking(ctx, e.sql)
	e.check("migrations", cmp.Or(e.findDrift(ctx, t), unusable, err), "migrate has nothing to change")
	return unusable == nil && err == nil && len(lacking) == 0
}

// checkOtherMigrations does the same for the additional tables. With very many, it leaves time for the other
// checks, and says how far it came.
func (e *examination) checkOtherMigrations(ctx context.Context, tables []outbox.Table) {
	const name = "other_migrations"
	deadline := time.Now().Add(patience / 3)
	for i, t := range tables {
		if time.Now().After(deadline) {
			e.skip(fmt.Sprintf("there was time for only %d of %d tables; `outbox-relay migrate` checks all", i, len(tables)), name)
			return
		}
		if !e.judge(name, e.findDrift(ctx, t)) {
			return
		}
	}
	e.ok(name, "migrate has nothing to change")
}

// findDrift returns a fault if migrate would change or refuse the table.
func (e *examination) findDrift(ctx context.Context, t outbox.Table) error {
	const mostShown = 5
	target := e.Migrate
	target.Schema, target.Table = t.Schema, t.Name
	drift, err := migrations.Drift(ctx, e.sql, target)
	if err != nil || len(drift) == 0 {
		return err
	}
	if more := len(drift) - mostShown; more > 0 {
		drift = append(drift[:mostShown], fmt.Sprintf("and %d more", more))
	}
	return &fault.Error{What: target.String() + ": " + strings.Join(drift, "; "), Remedy: "run migrate from this release", Shell: "outbox-relay migrate"}
}
