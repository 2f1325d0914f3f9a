// Package skipped is the durable record of rows and messages that a relay has neither published nor parked.
// The relay writes it before its checkpoint passes them. The commands report it until an operator deletes it.
package skipped

import (
	"context"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Reason says why something was skipped. The values are stored, and are labels of a metric.
type Reason string

// The reasons; explanations describes them.
const (
	Status     Reason = "status"
	Signature  Reason = "signature"
	Request    Reason = "request"
	Unsendable Reason = "unsendable"
	Table      Reason = "table"
	Partition  Reason = "partition"
)

// Reasons lists all reasons.
var Reasons = []Reason{Status, Signature, Request, Unsendable, Table, Partition}

var explanations = map[Reason]struct{ subject, remedy string }{
	Status: {"rows that were inserted with an unknown status", "insert rows as 'pending' (or as in OUTBOX_STATUS_PENDING), and publish these as in docs/rare-faults.md#skipped-events"},
	Signature: {"events of outbox_emit whose signature can't be checked",
		"publish or delete each one that has an id and a body as in docs/rare-faults.md#skipped-events"},
	Request:    {"retries or replays that can't be verified or carried out", "see the relay's log, and repeat them as in docs/rare-faults.md#skipped-events"},
	Table:      {"runs of events whose table was replaced or has left", "see the relay's log, and write these events again if you need them"},
	Partition:  {"partitions that were attached with pending rows", "see docs/partitions.md#attaching-a-partition"},
	Unsendable: {"ends of transactions that Postgres can't send", "emit their events of outbox_emit again, if they had any"},
}

// Total sums up the skips of one reason.
type Total struct {
	Reason  Reason
	Times   int64
	Example string // an id or an LSN
}

// ReadTotals returns the slot's skips. table is quoted for SQL. A database without that table has none.
func ReadTotals(ctx context.Context, conn *pgx.Conn, table, slot string) ([]Total, error) {
	rows, _ := conn.Query(ctx, `select reason, sum(times)::bigint, coalesce('id ' || min(id), 'the commit at ' || max(commit_lsn))
		from `+table+` where slot = $1 group by reason order by reason`, slot)
	totals, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Total])
	if postgres.HasCode(err, pgerrcode.UndefinedTable) {
		return nil, nil
	}
	return totals, fault.Wrap(err, "read %s", table)
}

// Describe returns a fault with the skips, and how to end the report.
func (t Total) Describe(table, slot string) *fault.Error {
	explanation, known := explanations[t.Reason]
	if !known { // a newer release wrote it
		explanation.subject = "events for the reason " + string(t.Reason)
		explanation.remedy = "see the relay's log"
	}
	sql := fmt.Sprintf("DELETE FROM %s WHERE slot = %s AND reason = %s", table, quote.Literal(slot), quote.Literal(string(t.Reason)))
	if t.Reason == Signature { // a record with both can be the only copy of an event
		sql += " AND (id IS NULL OR body IS NULL)"
	}
	return &fault.Error{What: fmt.Sprintf("the relay skipped %s: %d, such as %s", explanation.subject, t.Times, quote.Cut(t.Example)),
		Remedy: explanation.remedy + "; then, as the table's owner, " + quote.Statement(sql)}
}
