package relay

import (
	"log/slog"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/repeat"
	"outbox-relay/sink/window"
)

// reports is how a relay says what happens: its log, its metrics, and the causes that last. All parts share
// it by value. Safe for concurrent use.
type reports struct {
	log     *slog.Logger // leaves out how well a session begins while sessions end again and again
	metrics *Metrics
	causes  *causes
}

// foreignMessages reports messages in the stream that this relay didn't publish.
func (r reports) foreignMessages(n int) {
	r.metrics.stream.foreign.Add(float64(n))
	r.causes.foreign.Again("stream contains messages from other publishers", "messages", n,
		"remedy", "allow only the relay's user to publish on its subjects")
	r.causes.foreign.Lapse("no more messages from other publishers")
}

// otherMessages reports messages of other publishers on subjects of their own.
func (r reports) otherMessages(seen window.Others) {
	r.metrics.stream.foreign.Add(float64(seen.Messages))
	r.causes.foreign.Again("other clients publish to the stream: sending events one at a time to keep their order",
		"subject", seen.Subject, "messages", seen.Messages, "remedy", othersRemedy)
	r.causes.foreign.Lapse("no more messages from other publishers")
}

// othersRemedy says what to do about others that publish to the stream on subjects of their own.
const othersRemedy = "give the outbox a stream of its own, and add it as a source to the one that consumers read: see docs/streams.md"

// OthersFault says that others publish to the stream on that subject, which is theirs, and what to do about it.
func OthersFault(subject string) *fault.Error {
	return &fault.Error{What: "other clients publish to the stream on " + subject + ": events are sent one at a time", Remedy: othersRemedy}
}

// causes are the problems that can recur. Each is logged when it begins, then once a minute, and when it
// ends: see package repeat. They outlive sessions, since most of them end one.
type causes struct {
	session    *repeat.Cause // no session runs
	standby    *repeat.Cause // the relay stands by and could not take over
	refused    *repeat.Cause // Postgres refuses to record outcomes
	unwritten  *repeat.Cause // Postgres refuses to write some outcomes to their rows
	stall      *repeat.Cause // nothing moves, for no known reason
	notice     *repeat.Cause // Postgres sends notices about the slot
	open       *repeat.Cause // an open transaction delays the creation of the slot
	ignored    *repeat.Cause // inserts that are no events
	foreign    *repeat.Cause // messages of other publishers in the stream
	housework  *repeat.Cause // the housekeeper can't connect
	retention  *repeat.Cause // the housekeeper can't remove what is old
	retries    *repeat.Cause // the housekeeper can't retry
	unremoved  *repeat.Cause // Postgres refuses to remove published rows
	unretried  *repeat.Cause // Postgres refuses to set failed rows back to pending
	joined     *repeat.Cause // a new table or partition has pending rows that are not published
	tables     *repeat.Cause // one of several tables can't be used
	partitions *repeat.Cause // Postgres sends notices about housekeeping

	standbyNames *repeat.Cause // synchronous_standby_names matches the relay
	guard        *repeat.Cause // the connection of the syncGuard fails
	skips        *repeat.Cause // skips can't be recorded
	deferred     *repeat.Cause // deferred events can't be emitted
	marked       *repeat.Cause // somebody else marks rows
	unindexed    *repeat.Cause // the index of an id was dropped
}

func newCauses(log *slog.Logger) *causes {
	cause := func() *repeat.Cause { return repeat.New(log) }
	return &causes{session: cause(), standby: cause(), refused: cause(), unwritten: cause(), stall: repeat.First(log), notice: cause(), open: cause(), ignored: cause(), foreign: cause(),
		housework: repeat.First(log), retention: cause(), retries: cause(), unremoved: cause(), unretried: cause(), joined: cause(), tables: cause(), partitions: cause(),
		standbyNames: cause(), guard: cause(), skips: cause(), deferred: cause(), marked: cause(), unindexed: cause()}
}
