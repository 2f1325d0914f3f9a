// Package telemetry has the log, the metrics and the progress reports of a relay. They outlive its sessions.
package telemetry

import (
	"log/slog"
	"sync"

	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/sink/window"
)

// Reporter bundles a relay's log, its metrics, and its list of current problems (the Board). It is passed by value. Safe for
// concurrent use.
type Reporter struct {
	Log     *slog.Logger
	Metrics *Metrics
	Board   *problem.Board

	// Each of the following fields throttles one kind of log line that can come in floods.
	SlotNotices         *repeat.Cause // for Postgres's notices about the slot
	HousekeepingNotices *repeat.Cause // for Postgres's notices during cleanup, such as dropping partitions
	IgnoredInserts      *repeat.Cause // for inserted rows that are not pending
	Skips               *repeat.Cause // for skipped events of a table or partition
	Resends             *repeat.Cause // for changed rows that are published again after a crash
	Releases            *repeat.Cause // for followers that are published
	followers           *repeat.Cause // for events that are parked behind another

	// sameRow and changedRow each limit the log line "a row is sent again" to one occurrence: sameRow for unchanged rows, and
	// changedRow for changed ones. Otherwise an application that resends rows on purpose would flood the log.
	sameRow, changedRow *sync.Once
}

// NewReporter returns a Reporter whose list of problems is empty.
func NewReporter(log *slog.Logger, metrics *Metrics) Reporter {
	return Reporter{Log: log, Metrics: metrics, Board: problem.NewBoard(log), sameRow: new(sync.Once), changedRow: new(sync.Once),
		SlotNotices: repeat.New(log), HousekeepingNotices: repeat.New(log), IgnoredInserts: repeat.New(log), Skips: repeat.New(log), Resends: repeat.New(log),
		Releases: repeat.New(log), followers: repeat.New(log)}
}

// ForeignMessages reports messages in the stream that this relay didn't publish.
func (r Reporter) ForeignMessages(n int) {
	r.Metrics.Stream.foreign.Add(float64(n))
	r.Board.Raise(problem.ForeignMessages, "", "messages", n)
}

// OtherMessages reports messages that other clients have published on subjects that the relay doesn't use.
func (r Reporter) OtherMessages(seen window.Others) {
	r.Metrics.Stream.foreign.Add(float64(seen.Messages))
	r.Board.Raise(problem.OtherPublishers, "", "subject", seen.Subject, "messages", seen.Messages)
}

// FollowerParked reports that an event is parked behind an earlier one of its aggregate.
func (r Reporter) FollowerParked() {
	r.Metrics.followers.Inc()
	r.followers.Mention("parking followers: an earlier event of their aggregate is parked")
	r.followers.Lapse("no more followers parked")
}

// RowsRefused reports that Postgres refuses to change rows.
func (r Reporter) RowsRefused(err error) {
	r.Board.Raise(problem.MarksRefused, "", "error", errclass.Summarize(err))
}

// RowSentAgain counts and logs that a published row was set back to pending, and is being sent again.
func (r Reporter) RowSentAgain(id string, hasChanged bool) {
	const remedy = "if that isn't intended, the likely cause is an ORM that saves the whole entity again, with its old marker: " +
		"let it update only changed columns; outbox_relay_rows_sent_again_total counts such rows"
	if hasChanged {
		r.Metrics.sentAgain[changedContent].Inc()
		r.changedRow.Do(func() { r.Log.Info("a row is sent again with changed content", "id", id, "remedy", remedy) })
		return
	}
	r.Metrics.sentAgain[sameContent].Inc()
	r.sameRow.Do(func() { r.Log.Warn("a row is sent again with the same content", "id", id, "remedy", remedy) })
}
