package postgres

import (
	"time"

	"github.com/jackc/pgx/v5"
)

// UseGenericPlans is a statement after which the transaction reuses the plans of its prepared statements.
const UseGenericPlans = `select from pg_catalog.set_config('plan_cache_mode', 'force_generic_plan', true)`

// planLifetime is how long a generic plan is used.
const planLifetime = 5 * time.Second

// PlanExpiry limits the age of a connection's generic plans. Postgres keeps such a plan until the table is analyzed, however much that
// has grown, and in a small table an index that must be read whole looks as cheap as the right one. The zero value is ready for use.
type PlanExpiry struct{ next time.Time }

// QueueDiscard has the batch discard the connection's plans if their time is over.
func (p *PlanExpiry) QueueDiscard(batch *pgx.Batch, now time.Time) {
	if !now.Before(p.next) {
		p.next = now.Add(planLifetime)
		batch.Queue("discard plans")
	}
}
