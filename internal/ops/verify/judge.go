package verify

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// judge decides about the rows that the joiner suspects.
type judge struct {
	*Check
	result  *Result
	duty    *duty
	horizon *horizon
	gaps    *gaps
	holes   *holeAccount
	// isIdle says that the checkpoint hasn't moved for pendingLimit. That dates the pending rows of a table without times.
	isIdle bool

	pending   []entry         // rows whose state is to be read again
	hasWaited bool            // for a sweep
	replayed  map[Doubt]int64 // events of which the stream has only a replay, by the doubt that they would have without it
	uncertain Finding
}

const (
	// recheckedRows is how many rows one statement reads again.
	recheckedRows = 5000
	// pendingLimit is for how long a row may be pending and due.
	pendingLimit = 5 * time.Minute
	// sweepTime is how long a relay that has caught up may need for a row that is pending again.
	sweepTime = 3 * time.Second
)

func (j *judge) judgeAll(ctx context.Context, suspects *sorter) error {
	err := suspects.drain(func(row entry) error {
		if row.has(isReplay) {
			j.countReplay(row)
		}
		if row.kind == publishedRow || j.Table.Mode == outbox.Keep && !j.result.CaughtUp {
			return j.judgeRow(row)
		}
		j.pending = append(j.pending, row)
		if len(j.pending) < recheckedRows {
			return nil
		}
		return j.recheckPending(ctx)
	})
	if err == nil {
		err = j.recheckPending(ctx)
	}
	if err == nil {
		j.addUp()
	}
	return err
}

// countReplay takes a row of which the stream has only a replay. Next to a purge, its time can't show whether the original message was
// purged or deleted. The holes then decide, in addUp.
func (j *judge) countReplay(row entry) {
	explanation := j.explainAbsence(row)
	j.replayed[explanation]++
	var doubt Doubt
	if explanation == Removed {
		doubt = Removed
	}
	j.addToHoles(row, explanation, doubt)
}

// recheckPending judges rows that were pending by their present state: the relay may have marked or parked them since.
func (j *judge) recheckPending(ctx context.Context) error {
	rows := j.pending
	j.pending = nil
	if j.Table.Columns.FollowsRows && j.result.CaughtUp && !j.hasWaited && slices.ContainsFunc(rows, j.isOverdue) {
		j.hasWaited = true
		if err := wait.For(ctx, sweepTime); err != nil {
			return err
		}
	}
	states, locked, err := j.readStates(ctx, rows)
	for i := 0; i < len(rows) && err == nil; i++ {
		row := rows[i]
		state, exists := states[row.id]
		isSame := exists && !locked[row.id] && int64(state.Attempts) == row.attempts
		err = j.judgePending(row, isSame && state.Status == "pending", isSame && state.Status == "published")
	}
	return err
}

// judgePending takes a row that was pending, with its state now. If the relay follows rows, a sweep may have sent it after the stream was read.
func (j *judge) judgePending(row entry, isPending, isPublished bool) error {
	report := &j.result.Report
	hasPassed := j.result.CaughtUp && !j.Table.Columns.FollowsRows
	isStuck := isPending && j.Table.Mode != outbox.Keep && (hasPassed || j.isOverdue(row)) && !j.duty.mayStayPending(row)
	if isStuck {
		report.Stuck.add(row)
	}
	switch {
	case hasPassed && (isPending || isPublished):
		return j.judgeRow(row)
	case !isStuck && row.has(isDifferent):
		report.NotJudged[InFlight]++
	}
	return nil
}

// isOverdue reports whether a pending row has been due for too long.
func (j *judge) isOverdue(row entry) bool {
	if row.finished == 0 {
		return j.isIdle && !j.result.CaughtUp
	}
	return row.finished-j.horizon.lead < j.result.Began.At.Add(-pendingLimit).UnixMicro()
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
	err = retryLocked(ctx, func() (err error) {
		states, err = j.Table.RowStates(ctx, j.Conn, ids)
		return err
	})
	return states, locked, err
}

// explainAbsence returns why a row may lack a message. It is empty if the message is missing.
func (j *judge) explainAbsence(row entry) Doubt {
	doubt := j.duty.explainAbsence(row)
	if (doubt == "" || doubt == Uncertain) && j.horizon.mayBeRemoved(row) {
		return Removed
	}
	return doubt
}

func (j *judge) judgeRow(row entry) error {
	report := &j.result.Report
	if !row.has(isAbsent) {
		if row.has(isDifferent) {
			report.Different.add(row)
		}
		return nil
	}
	row.doubt = j.explainAbsence(row)
	if row.kind == pendingRow && !j.result.CaughtUp && row.doubt != BeforeRelay {
		row.doubt = InFlight
	}
	j.addToHoles(row, row.doubt, row.doubt)
	if row.doubt == "" {
		report.Missing.add(row)
	} else {
		report.NotJudged[row.doubt]++
	}
	if row.doubt == Uncertain {
		j.uncertain.add(row)
	}
	if !j.Repairs || row.doubt == BeforeRelay && j.From.IsZero() && !j.duty.hasEarlierRun {
		return nil
	}
	return j.result.absent.add(row, row.created)
}

// addToHoles counts a row without its original message, unless the facts say that no hole is its own.
func (j *judge) addToHoles(row entry, explanation, doubt Doubt) {
	if explanation != Accepted && (explanation != BeforeRelay || j.duty.hasEarlierRun) {
		j.holes.addAbsent(row, doubt)
	}
}

// addUp holds the rows without a message against the messages that are gone.
func (j *judge) addUp() {
	result := j.result
	report := &j.result.Report
	gone := j.gaps.countGone()
	for _, d := range j.holes.findDeleted() {
		if d.row.has(isReplay) { // a repair has filled this hole, so no other row may claim it
			j.replayed[d.doubt]--
			j.replayed[""]++
			continue
		}
		report.NotJudged[d.doubt]--
		report.Missing.add(d.row)
		result.promoted[d.row.id] = true
	}
	report.Gone = max(0, gone-j.replayed[""])
	isWhole := j.Only == nil && j.From.IsZero() && j.To.IsZero()
	result.doubts = []Doubt{""}
	if n := j.uncertain.Count; isWhole && n > 0 && len(result.promoted) == 0 && report.Missing.Count+n == report.Gone-j.replayed[Uncertain] {
		report.NotJudged[Uncertain] = 0
		report.Missing.Count += n
		result.doubts = append(result.doubts, Uncertain)
		report.Missing.Events = append(report.Missing.Events, j.uncertain.Events[:min(len(j.uncertain.Events), maxExamples-len(report.Missing.Events))]...)
	}
	unexplained := report.Gone - report.Missing.Count - j.replayed[Uncertain] - j.replayed[Removed] - j.replayed[WithoutRow]
	if len(j.gaps.losses) > 0 && !j.gaps.isConsumed() { // their messages had expired before the loss
		unexplained -= report.NotJudged[Removed]
	}
	unexplained = max(0, unexplained)
	if isWhole && !j.gaps.usesTTL {
		report.Gaps = j.gaps.finding(unexplained)
	} else {
		report.NotJudged[Hole] = unexplained
	}
	j.chooseRepairs()
}

// chooseRepairs decides which rows a repair sends. Unasked, it sends only rows for which as many messages are gone.
func (j *judge) chooseRepairs() {
	result := j.result
	report := &j.result.Report
	var unjudged []Doubt
	switch {
	case !j.From.IsZero():
		unjudged = []Doubt{Uncertain, Removed, Accepted, BeforeRelay}
	case j.All:
		unjudged = []Doubt{Uncertain, Removed}
	case report.Missing.Count > report.Gone:
		result.Unconfirmed = true
		result.doubts = nil
		return
	}
	result.Repairs = report.Missing.Count
	result.doubts = append(result.doubts, unjudged...)
	for _, doubt := range unjudged {
		result.Repairs += report.NotJudged[doubt]
	}
}
