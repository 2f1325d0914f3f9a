// Package telemetry has the log, the metrics and the progress reports of a relay. They outlive its sessions.
package telemetry

import (
	"log/slog"

	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/problem"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/sink/window"
)

// Reporter reports the events and problems of a relay. All parts share it by value. Safe for concurrent use.
type Reporter struct {
	Log     *slog.Logger
	Metrics *Metrics
	Board   *problem.Board

	// These throttle log lines about single events that can come in floods. They are no lasting problems.
	SlotNotices         *repeat.Cause // Postgres sends notices about the slot
	HousekeepingNotices *repeat.Cause // Postgres sends notices about housekeeping
	IgnoredInserts      *repeat.Cause // inserted rows are no events
	Skips               *repeat.Cause // events of a table or partition are skipped
	Resends             *repeat.Cause // changed rows are published again after a crash
}

// NewReporter returns a reporter with an empty board.
func NewReporter(log *slog.Logger, metrics *Metrics) Reporter {
	return Reporter{Log: log, Metrics: metrics, Board: problem.NewBoard(log),
		SlotNotices: repeat.New(log), HousekeepingNotices: repeat.New(log), IgnoredInserts: repeat.New(log), Skips: repeat.New(log), Resends: repeat.New(log)}
}

// ForeignMessages reports messages in the stream that this relay didn't publish.
func (r Reporter) ForeignMessages(n int) {
	r.Metrics.Stream.foreign.Add(float64(n))
	r.Board.Raise(problem.ForeignMessages, "", "messages", n)
}

// OtherMessages reports messages of other publishers on subjects of their own.
func (r Reporter) OtherMessages(seen window.Others) {
	r.Metrics.Stream.foreign.Add(float64(seen.Messages))
	r.Board.Raise(problem.OtherPublishers, "", "subject", seen.Subject, "messages", seen.Messages)
}

// RowsRefused reports that Postgres refuses to change rows.
func (r Reporter) RowsRefused(err error) {
	r.Board.Raise(problem.MarksRefused, "", "error", errclass.Summarize(err))
}
