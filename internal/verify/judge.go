package verify

import (
	"context"
	"fmt"

	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// judge decides about the rows that the joiner suspects.
type judge struct {
	*Check
	result  *Result
	horizon horizon
	lead    int64 // see joiner
	holes   *holeAccount

	pending  []entry // rows whose state is to be read again
	replayed int64   // rows of which the stream has only a replay
}

// recheckedRows is how many rows one statement reads again.
const recheckedRows = 5000

func (j *judge) judgeAll(ctx context.Context, suspects *sorter) error {
	err := suspects.drain(func(row entry) error {
		if row.has(isReplay) {
			j.replayed++
			j.holes.addAbsent(row, "")
		}
		if row.kind == pendingRow && j.Table.Columns.FollowsRows { // a sweep may send it after the stream was read
			if row.has(isDifferent) {
				j.result.Report.NotJudged[InFlight]++
			}
			return nil
		}
		if row.kind == publishedRow || !j.result.CaughtUp {
			return j.judgeRow(row)
		}
		if j.pending = append(j.pending, row); len(j.pending) < recheckedRows {
			return nil
		}
		return j.recheckPending(ctx)
	})
	if err == nil {
		err = j.recheckPending(ctx)
	}
	if err != nil {
		return err
	}
	return j.accountForHoles()
}

// recheckPending judges rows that were pending by their present state: the relay may have marked or parked them since.
func (j *judge) recheckPending(ctx context.Context) error {
	rows, report := j.pending, &j.result.Report
	j.pending = nil
	states, locked, err := j.readStates(ctx, rows)
	for _, row := range rows {
		if err != nil {
			break
		}
		state, exists := states[row.id]
		if !exists || locked[row.id] || int64(state.Attempts) != row.attempts || state.Status != "pending" && state.Status != "published" {
			if row.has(isDifferent) {
				report.NotJudged[InFlight]++
			}
			continue
		}
		if state.Status == "pending" && j.Table.Mode != outbox.Keep && j.horizon.explainAbsence(row, j.lead) != BeforeRelay {
			report.Stuck.add(row)
		}
		err = j.judgeRow(row)
	}
	return err
}

// readStates also returns the rows whose outcome waits for a lock. It reads these first, since the relay moves an outcome from
// the leftovers to the row.
func (j *judge) readStates(ctx context.Context, rows []entry) (states map[string]outbox.RowState, locked map[string]bool, err error) {
	if len(rows) == 0 {
		return nil, nil, nil
	}
	ids := make([]string, len(rows))
	for i, row := range rows {
		ids[i] = row.id
	}
	locked, err = postgres.Value[map[string]bool](ctx, j.Conn, `select pg_catalog.jsonb_object_agg(id, true) from `+j.Table.Kept("outbox_relay_leftovers")+`
		where slot = $1 and id = any ($2) and waiting and (refused is null or outcome = 'failed')`, j.Table.Slot, ids)
	if err != nil {
		return nil, nil, fmt.Errorf("read the leftovers of slot %s: %w", j.Table.Slot, err)
	}
	states, err = j.Table.RowStates(ctx, j.Conn, ids)
	return states, locked, err
}

func (j *judge) judgeRow(row entry) error {
	report := &j.result.Report
	if !row.has(isAbsent) {
		if row.has(isDifferent) {
			report.Different.add(row)
		}
		return nil
	}
	doubt := j.horizon.explainAbsence(row, j.lead)
	if doubt == "" && row.kind == publishedRow && row.has(isEarlier) { // the first backfill marks a poller's last rows
		doubt = BeforeRelay
	}
	if row.kind == pendingRow && !j.result.CaughtUp {
		doubt = InFlight
	}
	if doubt != InFlight || j.Table.Mode == outbox.Keep {
		j.holes.addAbsent(row, doubt)
	}
	if doubt == "" {
		report.Missing.add(row)
	} else {
		report.NotJudged[doubt]++
	}
	if j.isRepaired(doubt) {
		return j.result.addRepair(row)
	}
	return nil
}

// isRepaired reports whether a repair sends a row without a message.
func (j *judge) isRepaired(doubt Doubt) bool {
	return doubt == "" || doubt != InFlight && !j.From.IsZero()
}

func (j *judge) accountForHoles() error {
	report := &j.result.Report
	for _, d := range j.holes.findDeleted() {
		report.NotJudged[d.doubt]--
		report.Missing.add(d.row)
		if j.isRepaired(d.doubt) {
			continue
		}
		if err := j.result.addRepair(d.row); err != nil {
			return err
		}
	}
	report.NotJudged[Hole] = max(0, int64(j.holes.holes)-report.Missing.Count-j.replayed)
	return nil
}
