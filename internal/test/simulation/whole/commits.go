package whole

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// The slot delivers a commit at once. In some mixes, other sessions see it later, and a synchronous standby has it later, too.

// commitStatements are those with which a relay waits for commits.
var commitStatements = []model{
	{" as commits_seen, ", func(s *statementCall) [][]any { return [][]any{s.viewCommits()} }},
	{" as before_commit, ", (*statementCall).commitOnStandby},
	{"select pg_catalog.current_setting('synchronous_standby_names')", func(s *statementCall) [][]any {
		if s.w.mix.Standby {
			return [][]any{{"standby"}}
		}
		return [][]any{{""}}
	}},
}

// commitTimes says when a transaction takes effect.
type commitTimes struct {
	// isInvisible is true until visibleAt. A copy of the rows keeps its value, as a snapshot does.
	isInvisible bool
	visibleAt   time.Time
	// replicatedAt is when the synchronous standby has the transaction, and editReplicatedAt when it has the row's latest change.
	replicatedAt, editReplicatedAt time.Time
}

// drawCommitTimes returns the times of a transaction that commits now. A third of those that have a standby don't wait for it.
func (w *world) drawCommitTimes() (times commitTimes) {
	times.replicatedAt = w.drawReplication()
	switch {
	case w.mix.Standby && !w.one(3):
		times.visibleAt = times.replicatedAt
	case w.mix.LateCommits && w.one(2):
		times.visibleAt = time.Now().Add(w.between(0, 600*time.Millisecond))
	}
	times.isInvisible = times.visibleAt.After(time.Now())
	return times
}

// drawReplication returns when the standby has the WAL that is written now. It gets WAL in order.
func (w *world) drawReplication() time.Time {
	if !w.mix.Standby {
		return time.Time{}
	}
	if at := time.Now().Add(w.between(0, 50*time.Millisecond)); at.After(w.standbyCaughtUpAt) {
		w.standbyCaughtUpAt = at
	}
	return w.standbyCaughtUpAt
}

// cutOffStandby keeps the standby from getting new WAL for some seconds.
func (w *world) cutOffStandby() {
	w.standbyCaughtUpAt = w.drawReplication().Add(w.between(0, 15*time.Second))
	w.tell("the standby is cut off for %s", time.Until(w.standbyCaughtUpAt))
}

// revealCommits makes the transactions visible whose time has come by then.
func (w *world) revealCommits(until time.Time) {
	for i := range w.postgres.rows {
		r := &w.postgres.rows[i]
		r.isInvisible = r.isInvisible && r.visibleAt.After(until)
	}
}

// revealAllCommits is for a crash, and for whatever waits until running transactions have ended.
func (w *world) revealAllCommits() { w.revealCommits(time.Now().Add(time.Hour)) }

// snapshotOf returns a pg_snapshot that sees the visible ones of these rows. A transaction has the number of its first row, from 1 on.
func snapshotOf(rows []row) string {
	oldest := len(rows) + 1
	var running []string
	for i, r := range rows {
		if r.isInvisible && r.at.Ordinal == 1 {
			oldest = min(oldest, i+1)
			running = append(running, fmt.Sprint(i+1))
		}
	}
	return fmt.Sprintf("%d:%d:%s", oldest, len(rows)+1, strings.Join(running, ","))
}

// viewCommits returns the values of outbox.CommitViewColumns.
func (s *statementCall) viewCommits() []any {
	return []any{snapshotOf(s.rows()), s.w.postgres.wal.String(), s.w.mix.Standby}
}

// commitOnStandby waits until the standby has the statement's commit. Somebody may cancel that wait.
func (s *statementCall) commitOnStandby() [][]any {
	before := s.w.postgres.wal
	pause := time.Until(s.w.drawReplication())
	if !s.w.calm() && s.w.one(5) {
		pause /= 10
		s.w.tell("the wait for the standby is cancelled")
		s.wire.Send(&pgproto3.NoticeResponse{Severity: "WARNING", Code: "01000", Routine: "SyncRepWaitForLSN"})
	}
	s.mu.Unlock()
	time.Sleep(pause)
	s.lock()
	return [][]any{{before.String(), "on"}}
}

// checkCommitted checks that whoever gets the message can read its row, on the primary and on the standby.
func (w *world) checkCommitted(m message) {
	switch r := w.postgres.row(m.rowID()); {
	case r == nil, w.mix.Restores:
	case r.isInvisible:
		w.fault = r.id + " is sent before its transaction is visible"
	case r.replicatedAt.After(time.Now()):
		w.fault = r.id + " is sent before the standby has its transaction"
	case r.editReplicatedAt.After(time.Now()) && r.isOnlyOffer(string(m.payload)):
		w.fault = r.id + " is sent before the standby has its latest change"
	}
}

// isOnlyOffer reports whether only the row's latest change has given it this payload.
func (r row) isOnlyOffer(payload string) bool {
	first := slices.IndexFunc(r.offers, func(c content) bool { return c.payload == payload })
	return r.status == "pending" && first > 0 && first == len(r.offers)-1 && payload != r.inserted.payload
}
