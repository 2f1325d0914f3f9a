package housekeeping

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/relay/internal/telemetry"
)

const (
	// removeStep is how many rows one statement of the retention looks at. A commit that needs one of them
	// can have to wait for as long as that takes.
	removeStep = 200
	retryStep  = 100 // failed rows that are looked at before any is retried
	// restShare is how much longer than its work the housekeeper rests after each step. So it never uses
	// more than a fifth of a connection's time.
	restShare = 4
	dropShare = 100 // the same, after an attempt to drop partitions
	// minPause and maxPause bound the pause between two passes: see passPause.
	minPause = time.Second
	maxPause = time.Minute
	// unfitPause is how long a failed row that can't be published yet is left alone, since its whole
	// payload must be read to find that out. At most maxUnfit rows are remembered.
	unfitPause     = 10 * time.Minute
	maxUnfit       = 10_000
	logInterval    = 10 * time.Minute // between two log lines about removed rows
	refreshLimit   = 10 * time.Second // for asking the stream for its limits
	streamingPause = time.Second      // between two checks whether the relay streams
)

// Limits says which events can be published at present. sink.Chain implements it.
type Limits interface {
	Refresh(context.Context) error // asks for the limits as they are now
	Fits(*event.Event) error       // nil: by the limits of the last answer it can be sent
	LargestEvent() int             // a larger event is not read
}

// Housekeeper removes old rows and retries failed ones while the relay streams. It has its own connection,
// which it opens when there is something to do, and it never delays publishing or recording: a step that fails is
// logged and tried again, and ends no session. mu guards all fields except Activity, which Status reads.
type Housekeeper struct {
	config       Config
	report       telemetry.Reporter
	tables       []outbox.Table // each chore goes round them, one pass after the other
	limits       Limits         // which failed rows fit by now
	recorderIdle sync.Locker    // while this is locked, the recorder does nothing and has no lock in Postgres
	streaming    func() bool    // whether the session streams; otherwise there is no housekeeping

	mu        sync.Mutex         // held during a step, since the chores share the connection
	chores    []*chore           // those that are enabled
	conn      *pgx.Conn          // nil: not connected
	failed    int                // attempts to connect in a row that failed
	Activity  telemetry.Activity // the step that is in progress
	retention retention          // how far the present pass over the published rows is
	retries   retries            // how far the present pass over the failed rows is
}

// connectChore names the opening of the connection in reports, which all chores need.
const connectChore = "connect"

// chore is a task that the housekeeper repeats.
type chore struct {
	name   string                                                // for logs and Status
	do     func(context.Context) (rest time.Duration, err error) // makes one step, and returns how long to rest before the next
	failed int                                                   // steps in a row that failed
}

// Config has the settings of a housekeeper, and the parts that it uses.
type Config struct {
	Endpoints endpoints.Config
	Report    telemetry.Reporter
	Tables    []outbox.Table // those that can be used
	Retention time.Duration  // how long published rows stay; 0: forever
	Retries   outbox.Retries // without attempts: none

	Limits       Limits
	RecorderIdle sync.Locker // while this is locked, the recorder does nothing and has no lock in Postgres
	IsStreaming  func() bool // there is no housekeeping while this is false
}

// NewHousekeeper returns the housekeeper of a session. The caller runs its Jobs, and then closes it.
func NewHousekeeper(c Config) *Housekeeper {
	h := &Housekeeper{config: c, report: c.Report, tables: c.Tables, limits: c.Limits,
		recorderIdle: c.RecorderIdle, streaming: c.IsStreaming, retries: retries{unfit: map[unfit]time.Time{}}}
	if c.Retention > 0 {
		h.chores = append(h.chores, &chore{name: "retention", do: h.stepRetention})
	}
	if c.Retries.Attempts > 0 {
		h.chores = append(h.chores, &chore{name: "retries", do: h.stepRetries})
	}
	return h
}

// Jobs returns a job for each chore that is enabled.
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

// attemptChore makes one step of a chore, and returns how long to wait before the next one.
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
	if len(h.tables) > 1 && errclass.Of(err).Is(errclass.TableUnreadable) { // the chore has turned to the next table
		h.report.Board.Raise(problem.HousekeepingSkipsTable, c.name, "chore", c.name, "error", errclass.WithGrantHint(err))
		return rest
	}
	if err != nil {
		return h.pauseAfter(ctx, &c.failed, c.name, err)
	}
	c.failed = 0
	h.report.Board.Clear(problem.HousekeepingPaused, c.name)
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
	return min(time.Minute, time.Second<<min(*failed-1, 6))
}

// connect opens the connection unless it is open.
func (h *Housekeeper) connect(ctx context.Context) error {
	if h.conn != nil {
		return nil
	}
	config, err := h.config.Endpoints.SQLConfig("outbox-relay housekeeper", outbox.LookupSettings())
	if err != nil {
		return err
	}
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		// Before schema 13, all notices of the function that drops partitions had the code of success.
		h.retention.inUse = h.retention.inUse || notice.Code == pgerrcode.LockNotAvailable || notice.Code == pgerrcode.SuccessfulCompletion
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
