package housekeeping

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

const (
	// removeStep is how many rows one retention statement examines. It is small, since the application may have to wait for
	// these rows' locks.
	removeStep = 200
	// retryStep is how many failed rows one call of stepRetries reads whole. It lists up to retryListStep ids to find them.
	retryStep     = 100
	retryListStep = 1000
	// listShare replaces restShare after a step that has only listed postponed rows.
	listShare = 20
	// restShare is the pause after each batch of rows, as a multiple of the time that the batch took. So housekeeping is busy
	// at most a fifth of the time.
	restShare = 4
	// dropShare is the pause after an attempt to drop partitions, as a multiple of the attempt's duration.
	dropShare = 100
	// minPause and maxPause bound the pause between two full scans of the tables: see passPause.
	minPause = time.Second
	maxPause = time.Minute
	// maxIdlePause replaces maxPause after a pass of retention that has kept most of the rows that it read.
	maxIdlePause = time.Hour
	// fewKeptRows is the number of kept rows up to which a pass is too cheap to need maxIdlePause.
	fewKeptRows = 2 * removeStep
	// unfitPause is how long automatic retries ignore a failed row after finding that it still can't be published. This saves
	// reading the row's whole payload at every scan.
	unfitPause = 10 * time.Minute
	// logInterval is the minimum time between two log lines about removed rows.
	logInterval = 10 * time.Minute
	// refreshLimit is the timeout for reading the stream's size limits.
	refreshLimit = 10 * time.Second
	// streamingPause is the time between two checks of whether the relay has begun streaming.
	streamingPause = time.Second
)

// Limits checks events against the current size limits of NATS. sink.Chain implements it.
type Limits interface {
	// Refresh reads the current size limits from NATS.
	Refresh(context.Context) error
	// Fits returns nil if the event can be sent under the limits of the last Refresh.
	Fits(*event.Event) error
	// LargestEvent returns the size in bytes of the largest event to read from Postgres. A larger one can't be published anyway.
	LargestEvent() int
}

// Housekeeper removes old rows and retries failed ones while the relay streams. It has its own connection, which it opens when
// there is work. A failed task is logged and tried again, and doesn't end the session.
//
// The mutex mu guards all fields except Activity.
type Housekeeper struct {
	config Config
	report telemetry.Reporter
	// tables are the outbox tables. Each task works through them in turn.
	tables []outbox.Table
	// limits is used to check whether a failed event could be published now.
	limits Limits
	// recorderIdle is a lock that keeps the relay from marking rows as published. Holding it ensures that those updates can't
	// block the dropping of a partition.
	recorderIdle sync.Locker
	// streaming reports whether the session is streaming. Housekeeping runs only then.
	streaming func() bool

	// mu is held while a task runs, since all tasks share one connection.
	mu sync.Mutex
	// chores lists the enabled tasks.
	chores []*chore
	// conn is nil while the housekeeper is not connected.
	conn *pgx.Conn
	// failed is the number of consecutive failures to connect.
	failed int
	// Activity shows which task is running, for the relay's status report.
	Activity telemetry.Activity
	// retention is the state of the removal of old published rows.
	retention retention
	// retries is the progress of the current scan for failed rows to retry.
	retries retries
}

// connectChore is the task name under which a failure to connect is reported.
const connectChore = "connect"

// chore is a task that the housekeeper repeats.
type chore struct {
	// name identifies the task in logs and in Status.
	name string
	// do performs a small part of the task, and returns the pause before its next call.
	do func(context.Context) (rest time.Duration, err error)
	// failed is the number of consecutive failures of this task.
	failed int
}

// Config holds the settings and dependencies of a Housekeeper.
type Config struct {
	Endpoints endpoints.Config
	Report    telemetry.Reporter
	// Tables lists the outbox tables that are usable at present.
	Tables []outbox.Table
	// Retention is how long published rows are kept. 0 keeps them forever.
	Retention time.Duration
	// Retries configures automatic retries. They are off if its Attempts is 0.
	Retries outbox.Retries

	Limits Limits
	// RecorderIdle is a lock that keeps the relay from marking rows as published. Holding it ensures that those updates can't
	// block the dropping of a partition.
	RecorderIdle sync.Locker
	// IsStreaming reports whether the session is streaming. Housekeeping runs only then.
	IsStreaming func() bool
}

// NewHousekeeper returns the housekeeper of a session. The caller runs its Jobs, and then closes it.
func NewHousekeeper(c Config) *Housekeeper {
	h := &Housekeeper{config: c, report: c.Report, tables: c.Tables, limits: c.Limits, retention: newRetention(c.Tables),
		recorderIdle: c.RecorderIdle, streaming: c.IsStreaming, retries: retries{postponed: map[uint64]struct{}{}}}
	if c.Retention > 0 {
		h.chores = append(h.chores, &chore{name: "retention", do: h.stepRetention})
	}
	if c.Retries.Attempts > 0 {
		h.chores = append(h.chores, &chore{name: "retries", do: h.stepRetries})
	}
	return h
}

// Jobs returns a periodic job for each enabled task: retention and automatic retries.
func (h *Housekeeper) Jobs() (jobs []Job) {
	for _, c := range h.chores {
		jobs = append(jobs, Job{Step: func(ctx context.Context) (time.Duration, error) { return h.attemptChore(ctx, c), nil }})
	}
	return jobs
}

// Close closes the connection. The jobs must have ended.
func (h *Housekeeper) Close() {
	h.logRemoved()
	h.disconnect()
}

// attemptChore runs the next part of a task, reports any failure, and returns how long to wait before the next call.
func (h *Housekeeper) attemptChore(ctx context.Context, c *chore) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.streaming() {
		return streamingPause
	}
	if err := h.connect(ctx); err != nil {
		return h.pauseAfter(ctx, &h.failed, connectChore, err)
	}
	h.failed = 0
	h.report.Board.Clear(problem.HousekeepingPaused, connectChore)
	h.Activity.Begin(c.name)
	rest, err := c.do(ctx)
	h.Activity.End()
	// One of several tables is unreadable. The task has already moved on to the next table, so it needs no backoff.
	if len(h.tables) > 1 && errclass.Of(err).Is(errclass.TableUnreadable) {
		h.report.Board.Raise(problem.HousekeepingSkipsTable, c.name, "chore", c.name, "error", errclass.WithGrantHint(err))
		return rest
	}
	if err != nil {
		return h.pauseAfter(ctx, &c.failed, c.name, err)
	}
	c.failed = 0
	h.report.Board.Clear(problem.HousekeepingPaused, c.name)
	// A firewall or idle_session_timeout could cut the connection during a long pause, and the next step would then fail.
	if rest > maxPause {
		h.disconnect()
	}
	return rest
}

// pauseAfter reports a failure, and returns how long to wait: 1 s after the first, doubling up to a minute.
func (h *Housekeeper) pauseAfter(ctx context.Context, failed *int, name string, err error) time.Duration {
	if h.conn != nil && h.conn.IsClosed() {
		h.disconnect()
	}
	if ctx.Err() == nil {
		h.report.Board.Raise(problem.HousekeepingPaused, name, "chore", name, "error", errclass.WithGrantHint(err))
	}
	*failed++
	return backoff.Doubling{First: time.Second, Max: time.Minute}.Delay(*failed - 1)
}

// connect opens the housekeeper's connection, if it isn't open already.
func (h *Housekeeper) connect(ctx context.Context) error {
	if h.conn != nil {
		return nil
	}
	config, err := h.config.Endpoints.SQLConfig("outbox-relay housekeeper", outbox.LookupSettings())
	if err != nil {
		return err
	}
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		// The SQL function that drops partitions raises a notice when it can't get a lock. The notice's code is
		// LockNotAvailable. Before version 13 of the relay's schema, the code was SuccessfulCompletion.
		if notice.Code == pgerrcode.LockNotAvailable || notice.Code == pgerrcode.SuccessfulCompletion {
			h.retention.hasMissedLock = true
		}
		h.report.HousekeepingNotices.Mention("Postgres notice about housekeeping", "notice", notice.Message)
		h.report.HousekeepingNotices.Lapse("no more Postgres notices about housekeeping")
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return endpoints.ExplainConnect(err)
	}
	h.conn = conn
	return nil
}

func (h *Housekeeper) disconnect() {
	endpoints.CloseSQL(h.conn)
	h.conn = nil
}
