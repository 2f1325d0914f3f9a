package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/repeat"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// Housekeeping says what the relay does to the table in addition to publishing. The zero value does
// nothing.
type Housekeeping struct {
	Retention time.Duration  // how long published rows stay, since they were published; 0: forever
	Retries   outbox.Retries // of failed rows that could be published by now; without attempts: none
}

// Uses returns for what the relay's role needs rights, beyond those that every relay has.
func (h Housekeeping) Uses() outbox.Uses {
	return outbox.Uses{Retention: h.Retention > 0, Retries: h.Retries.Attempts > 0}
}

const (
	// removeStep is how many rows one statement of the retention looks at. A commit that needs one of them
	// can have to wait for as long as that takes (docs/performance.md).
	removeStep = 200
	retryStep  = 100 // failed rows that are looked at before any is retried
	// restShare is how much longer than its work the housekeeper rests after each step. So it never uses
	// more than a fifth of a connection's time.
	restShare = 4
	dropShare = 100 // the same, after an attempt to drop partitions
	// minPause and maxPause bound the pause between two passes: see between.
	minPause, maxPause = time.Second, time.Minute
	// unfitPause is how long a failed row that can't be published yet is left alone, since its whole
	// payload must be read to find that out. At most maxUnfit rows are remembered.
	unfitPause, maxUnfit = 10 * time.Minute, 10_000
	tellEvery            = 10 * time.Minute // between two lines that say what was removed
	refreshLimit         = 10 * time.Second // for asking the stream for its limits
	streamingPause       = time.Second      // between two checks whether the relay streams
)

// housekeepingMetrics are what the housekeeper counts.
type housekeepingMetrics struct {
	removed, dropped, retried prometheus.Counter
}

func newHousekeepingMetrics(counter func(name, help string) prometheus.Counter) housekeepingMetrics {
	return housekeepingMetrics{
		removed: counter("rows_removed_total", "Published rows that OUTBOX_RETENTION has removed."),
		dropped: counter("partitions_dropped_total", "Partitions that OUTBOX_RETENTION has dropped with all their rows."),
		retried: counter("automatic_retries_total", "Failed events that OUTBOX_RETRY_ATTEMPTS has set back to pending."),
	}
}

// limits says which events can be published at present. sink.Chain implements it.
type limits interface {
	Refresh(context.Context) error // asks for the limits as they are now
	Fits(*event.Event) error       // nil: by the limits of the last answer it can be sent
	LargestEvent() int             // a larger event is not read
}

// housekeeper removes old rows and retries failed ones while the relay streams. It has its own connection,
// which it opens when there is something to do, and it never delays publishing or recording: what fails is
// logged and tried again, and ends no session. All fields belong to the goroutine that calls run, except
// work, which Status reads.
type housekeeper struct {
	config       Config
	report       reports
	tables       []outbox.Table // each chore goes round them, one pass after the other
	limits       limits         // which failed rows fit by now
	recorderIdle sync.Locker    // while this is locked, the recorder does nothing and has no lock in Postgres
	streaming    func() bool    // whether the session streams; otherwise there is no housekeeping

	chores    []*chore  // what is enabled; empty: run returns at once
	conn      *pgx.Conn // nil: not connected
	failed    int       // attempts to connect in a row that failed
	work      work      // the step that is in progress
	retention retention // how far the present pass over the published rows is
	retries   retries   // how far the present pass over the failed rows is
}

// retention is how far the present pass over the published rows is. The zero value is the beginning of the
// first one.
type retention struct {
	table   int       // whose rows the pass is about, in housekeeper.tables
	byTime  *bool     // whether whole partitions can be dropped instead of rows; nil: not known yet
	after   string    // the id up to which this pass has looked; empty: none
	step    int       // how many rows the next step looks at; 0: removeStep. It shrinks after a refusal, to find the row
	removed int       // rows removed since the last line in the log
	told    time.Time // when the log last said so
	inUse   bool      // somebody used what the last attempt to drop partitions needed: see drop
}

// retries is how far the present pass over the failed rows is.
type retries struct {
	table int                 // whose rows the pass is about, in housekeeper.tables
	place outbox.Failure      // the last failure that the pass has looked at; zero: it begins
	unfit map[unfit]time.Time // failed rows that can't be published yet, and when that was found out
}

// unfit is a failed row that is left alone for a while.
type unfit struct {
	table int // in housekeeper.tables
	id    string
}

// chore is a task that the housekeeper repeats.
type chore struct {
	name   string                                                // for logs and Status
	do     func(context.Context) (rest time.Duration, err error) // makes one step, and returns how long to rest before the next
	due    time.Time                                             // when the next step may begin; zero: now
	failed int                                                   // steps in a row that failed
	cause  *repeat.Cause                                         // reports the failures
}

// newHousekeeper returns the housekeeper of a session. Nothing runs before run.
func newHousekeeper(e *ends, limits limits, recorderIdle sync.Locker, streaming func() bool) *housekeeper {
	h := &housekeeper{config: e.config, report: e.report, tables: e.db.tables.Usable().All(), limits: limits,
		recorderIdle: recorderIdle, streaming: streaming, retries: retries{unfit: map[unfit]time.Time{}}}
	if h.config.Housekeeping.Retention > 0 {
		h.chores = append(h.chores, &chore{name: "retention", do: h.retain, cause: e.report.causes.retention})
	}
	if h.config.Housekeeping.Retries.Attempts > 0 {
		h.chores = append(h.chores, &chore{name: "retries", do: h.retry, cause: e.report.causes.retries})
	}
	return h
}

// run does what is due until ctx ends. If nothing is enabled, it returns nil at once.
func (h *housekeeper) run(ctx context.Context) error {
	defer h.close()
	for len(h.chores) > 0 {
		next := slices.MinFunc(h.chores, func(a, b *chore) int { return a.due.Compare(b.due) })
		if err := wait.For(ctx, time.Until(next.due)); err != nil {
			return err
		}
		rest := h.attempt(ctx, next)
		next.due = time.Now().Add(rest)
	}
	return nil
}

func (h *housekeeper) close() {
	h.tell()
	h.disconnect()
}

// attempt makes one step of a chore, and returns how long to wait before the next one.
func (h *housekeeper) attempt(ctx context.Context, c *chore) time.Duration {
	if !h.streaming() {
		return streamingPause
	}
	if err := h.connect(ctx); err != nil {
		return h.fail(ctx, &h.failed, h.report.causes.housework, c, err)
	}
	h.succeed(&h.failed, h.report.causes.housework, c)
	h.work.begin(c.name)
	rest, err := c.do(ctx)
	h.work.end()
	if len(h.tables) > 1 && postgres.IsTableUnreadable(err) { // the chore has turned to the next table
		c.cause.Again("housekeeping skips a table", "chore", c.name, "error", withGrants(err))
		return rest
	}
	if err != nil {
		return h.fail(ctx, &c.failed, c.cause, c, err)
	}
	h.succeed(&c.failed, c.cause, c)
	return rest
}

// succeed ends a series of failures, and the cause that reported it.
func (h *housekeeper) succeed(failed *int, cause *repeat.Cause, c *chore) {
	*failed = 0
	cause.Over("housekeeping resumed", "chore", c.name)
}

// fail reports a failure, and returns how long to wait: 1 s after the first, doubling up to a minute.
func (h *housekeeper) fail(ctx context.Context, failed *int, cause *repeat.Cause, c *chore, err error) time.Duration {
	if h.conn != nil && h.conn.IsClosed() {
		h.disconnect()
	}
	if ctx.Err() == nil {
		cause.Again("housekeeping paused", "chore", c.name, "error", withGrants(err))
	}
	*failed++
	return min(time.Minute, time.Second<<min(*failed-1, 6))
}

// connect opens the connection unless it is open. A statement that waits for a lock gives up after a
// second: every later statement of the application that needs a conflicting lock would queue up behind it.
func (h *housekeeper) connect(ctx context.Context) error {
	if h.conn != nil {
		return nil
	}
	config, err := h.config.sqlConfig("outbox-relay housekeeper", outbox.LookupSettings())
	if err != nil {
		return err
	}
	config.RuntimeParams["lock_timeout"] = "1s"
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		h.retention.inUse = h.retention.inUse || strings.Contains(notice.Message, " is in use: ") // the function's own words
		h.report.causes.partitions.Mention("Postgres notice about housekeeping", "notice", notice.Message)
		h.report.causes.partitions.Lapse("no more Postgres notices about housekeeping")
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return ExplainConnect(err)
	}
	h.conn = conn
	return nil
}

func (h *housekeeper) disconnect() {
	closeSQL(h.conn)
	h.conn = nil
}

// retain removes what is older than the retention: whole partitions if the table is partitioned by time,
// rows otherwise. After an error the next table is next.
func (h *housekeeper) retain(ctx context.Context) (rest time.Duration, err error) {
	defer func() {
		if err != nil {
			rest = h.nextOld()
		}
	}()
	if h.retention.byTime == nil {
		byTime, err := h.old().TimePartitioned(ctx, h.conn)
		if err != nil {
			return 0, err
		}
		h.retention.byTime = &byTime
	}
	if *h.retention.byTime && !h.old().Columns.AsIs { // the partitions of such a table are the application's
		return h.drop(ctx)
	}
	return h.remove(ctx)
}

// drop drops old partitions. The function in the database locks a partition, reads it, and then locks the
// table. If the recorder holds a lock on the table meanwhile and waits for the partition, the two would
// block each other, and with steady events they always would. The function then gives up with a notice. The
// next attempt therefore first waits until the recorder is idle and keeps it so: an idle recorder has no
// lock at all. That would hold up the recorder for nothing while somebody else, such as pg_dump, has the table locked for
// long.
//
// The function reads each partition whose time is over, also one that a failed event keeps for ever. So the longer it took,
// the longer the pause.
func (h *housekeeper) drop(ctx context.Context) (time.Duration, error) {
	if h.retention.inUse {
		switch used, err := h.usedForLong(ctx); {
		case err != nil:
			return 0, err
		case used:
			return h.nextOld(), nil
		}
		h.recorderIdle.Lock()
		defer h.recorderIdle.Unlock()
	}
	h.retention.inUse = false
	began := time.Now()
	dropped, err := h.old().DropPartitions(ctx, h.conn, h.config.Housekeeping.Retention)
	if err != nil {
		return 0, err
	}
	h.report.metrics.housekeeping.dropped.Add(float64(len(dropped)))
	if len(dropped) > 0 {
		h.report.log.Info("dropped partitions of published rows", "partitions", dropped, "older_than", h.config.Housekeeping.Retention)
	}
	return max(h.nextOld(), dropShare*time.Since(began)), nil
}

// usedForLong reports whether some transaction has a lock on the table now and a second later.
func (h *housekeeper) usedForLong(ctx context.Context) (bool, error) {
	before, err := h.old().UsedBy(ctx, h.conn)
	if err != nil || len(before) == 0 {
		return false, err
	}
	if err := wait.For(ctx, time.Second); err != nil {
		return false, err
	}
	now, err := h.old().UsedBy(ctx, h.conn)
	return slices.ContainsFunc(now, func(transaction string) bool { return slices.Contains(before, transaction) }), err
}

// old returns the table whose old rows are being removed.
func (h *housekeeper) old() outbox.Table { return h.tables[h.retention.table] }

// nextOld turns to the next table, and returns how long to rest before. The next round begins after a pause.
func (h *housekeeper) nextOld() time.Duration {
	h.retention.table = (h.retention.table + 1) % len(h.tables)
	h.retention.after, h.retention.byTime = "", nil
	if h.retention.table != 0 {
		return 0
	}
	return between(h.config.Housekeeping.Retention)
}

// remove makes one step of a pass over the published rows, in the order of their ids. Each pass begins at
// the first id again, since a row can be published, or retried, long after it was inserted.
//
// If Postgres refuses to remove the rows of a step, the next steps are smaller until a single row is
// refused, which the pass then leaves out.
func (h *housekeeper) remove(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	limit := cmp.Or(h.retention.step, removeStep)
	step, err := h.old().RemovePublished(ctx, h.conn, h.retention.after, h.config.Housekeeping.Retention, limit)
	switch {
	case refuses(err) && limit > 1: // some row of these
		h.retention.step = max(1, limit/8)
		return restShare * time.Since(began), nil
	case refuses(err):
		return restShare * time.Since(began), h.passOver(ctx, err)
	case err != nil:
		return 0, err
	}
	if step.Unchanged > 0 {
		h.tellUnremoved(step.Last, errors.New(unchanged))
	}
	if h.retention.step = 2 * limit; h.retention.step >= removeStep {
		h.retention.step = 0
	}
	h.retention.after = step.Last
	h.retention.removed += step.Removed
	h.report.metrics.housekeeping.removed.Add(float64(step.Removed))
	if !step.End {
		return restShare * time.Since(began), nil
	}
	if time.Since(h.retention.told) >= tellEvery {
		h.tell()
	}
	return h.nextOld(), nil
}

// passOver leaves the next row out of this pass, because Postgres refuses to remove it. The next pass tries
// it again.
func (h *housekeeper) passOver(ctx context.Context, refusal error) error {
	id, err := h.old().NextID(ctx, h.conn, h.retention.after)
	if err != nil {
		return err
	}
	h.retention.after = id
	h.tellUnremoved(id, refusal)
	return nil
}

// tellUnremoved reports that rows up to this id stay although they are old enough to be removed.
func (h *housekeeper) tellUnremoved(id string, refusal error) {
	h.report.causes.unremoved.Again("Postgres refuses to remove published rows", "id", id, "error", because(refusal))
	h.report.causes.unremoved.Lapse("removing published rows works again")
}

// between returns the pause between two passes that look for rows of that age: a tenth of it, within
// minPause and maxPause.
func between(age time.Duration) time.Duration { return min(max(age/10, minPause), maxPause) }

// tell logs how many rows were removed since it last did, if any.
func (h *housekeeper) tell() {
	if h.retention.removed == 0 {
		return
	}
	h.report.log.Info("removed published rows", "rows", h.retention.removed, "older_than", h.config.Housekeeping.Retention)
	h.retention.removed, h.retention.told = 0, time.Now()
}

// retry looks at the next failures that are due for a retry, and asks for those that can be published by
// now.
func (h *housekeeper) retry(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	due, err := h.config.Housekeeping.Retries.Due(ctx, h.conn, h.failures(), h.retries.place, h.leftAlone(), retryStep)
	var ids []string
	if err == nil {
		ids, err = h.fitting(ctx, due)
	}
	if err == nil {
		err = h.ask(ctx, ids)
	}
	if err != nil {
		return h.nextFailures(), err
	}
	if len(due) == retryStep {
		h.retries.place = due[len(due)-1]
		return restShare * time.Since(began), nil
	}
	maps.DeleteFunc(h.retries.unfit, func(_ unfit, seen time.Time) bool { return time.Since(seen) > unfitPause })
	return h.nextFailures(), nil
}

// nextFailures turns to the next table, and returns how long to rest before. The next round begins after a pause.
func (h *housekeeper) nextFailures() time.Duration {
	h.retries.table, h.retries.place = (h.retries.table+1)%len(h.tables), outbox.Failure{}
	if h.retries.table != 0 {
		return 0
	}
	return between(h.config.Housekeeping.Retries.Backoff)
}

// leftAlone returns the ids of the table's rows that can't be published yet.
func (h *housekeeper) leftAlone() (ids []string) {
	for row := range h.retries.unfit {
		if row.table == h.retries.table {
			ids = append(ids, row.id)
		}
	}
	return ids
}

// failures returns the table whose failed rows are being retried.
func (h *housekeeper) failures() outbox.Table { return h.tables[h.retries.table] }

// fitting returns the ids of those failures that could be published now. It reads the rows one by one,
// since the payload of a failed event may be very large. What doesn't fit is remembered, so that its
// payload isn't read again on every pass.
func (h *housekeeper) fitting(ctx context.Context, due []outbox.Failure) ([]string, error) {
	if len(due) == 0 {
		return nil, nil
	}
	asking, cancel := context.WithTimeout(ctx, refreshLimit)
	defer cancel()
	if err := h.limits.Refresh(asking); err != nil {
		return nil, fmt.Errorf("read the size limits of messages: %w", err)
	}
	var ids []string
	for _, failure := range due {
		rows, err := h.failures().WithMaxBytes(h.limits.LargestEvent()).Rows(ctx, h.conn, []string{failure.ID})
		if err != nil {
			return nil, err
		}
		switch row := rows[failure.ID]; {
		case row == nil: // gone
		case row.Unprintable == "" && h.limits.Fits(&row.Event) == nil:
			ids = append(ids, failure.ID)
		default:
			h.remember(failure.ID)
		}
	}
	return ids, nil
}

// remember has a failed row left alone for a while.
func (h *housekeeper) remember(id string) {
	if len(h.retries.unfit) < maxUnfit {
		h.retries.unfit[unfit{h.retries.table, id}] = time.Now()
	}
}

// leaveAlone excludes failed rows from retries for unfitPause, because Postgres refuses to change them.
func (h *housekeeper) leaveAlone(ids []string, refusal error) {
	for _, id := range ids {
		h.remember(id)
	}
	h.report.causes.unretried.Again("Postgres refuses to set failed rows back to pending: trying again later", "ids", ids, "error", because(refusal))
	h.report.causes.unretried.Lapse("retrying failed rows works again")
}

// ask sets the rows back to pending and writes the request for them into WAL, from where the relay gets it
// in commit order. If Postgres refuses several rows at once, each is tried by itself, so that one bad row
// doesn't stop the others.
func (h *housekeeper) ask(ctx context.Context, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	retried, err := h.failures().Retry(ctx, h.conn, ids)
	switch {
	case refuses(err) && len(ids) > 1: // one of them
		for _, id := range ids {
			if err := h.ask(ctx, []string{id}); err != nil {
				return err
			}
		}
		return nil
	case err == nil && retried == 0:
		err = errors.New(unchanged)
		fallthrough
	case refuses(err):
		h.leaveAlone(ids, err)
		return nil
	case err != nil:
		return err
	}
	h.report.metrics.housekeeping.retried.Add(float64(retried))
	h.report.log.Info("retrying failed events that can be published now", "events", retried)
	return nil
}
