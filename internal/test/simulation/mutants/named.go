package main

import (
	"bytes"
	"fmt"
	"os"
)

// fault is a fault that was once there, or a rule of docs/internals.md that is left out: in a file the first text takes the
// place of the second one. The rules that the relay's shell keeps are left out in its model. "Missed" marks those that 20,000
// histories didn't find.
type fault struct{ name, file, is, becomes string }

const (
	window  = "sink/window/window.go"
	answer  = "sink/window/answer.go"
	resync  = "sink/window/resync.go"
	match   = "sink/window/match.go"
	trial   = "sink/window/trial.go"
	tracker = "checkpoint/tracker/tracker.go"
	decides = "internal/recovery/recovery.go"
	transit = "internal/recovery/transit.go"
	model   = "internal/test/simulation/"
)

var faults = []fault{
	// Missed: it takes a leader that is behind at the start, and messages that are consumed meanwhile; window.TestStories has it.
	{"a duplicate counts as the stream's last message", answer, "case a.Duplicate:", "case false:"},
	{"after a silence events are not sent alone", window, "now.Sub(w.heard) > probeAfter || ", ""},
	// Missed: only the order next to messages of others changes, which the checker excuses; window.TestStories has it.
	{"next to others events are not sent alone", window, `Shared || w.Others(now) != ""`, "Shared"},
	{"a shared stream gets events as fast as another", window, "w.origin.Stream.Shared || ", ""},
	{"events are sent behind some that are still to be sent again", window, " && !w.Unsent()", ""},
	{"all is sent again at once", resync, "w.state, w.why = Alone, nil", "w.state, w.why = Sending, nil"},
	{"late copies get no more time than others", resync, "wait = lateWait", "wait = quietWait"},
	{"a start doesn't wait where events have other places", window, "if w.origin.Shifted {", "if false {"},
	{"an event that is skipped shifts nothing", window, "case !w.sentEarlier(index, commit):", "case true:"},
	{"an event that is skipped is recorded at once", model + "session.go", "t.until(s.chain.open)", ""},
	{"messages that are not in the window are foreign", resync, "case len(v.Found.Unmatched) > 0:", "case false:"},
	{"answers to earlier copies count for nothing", answer, "case w.good(a) && a.Sequence > w.accounted:", "case false:"},
	{"any stream's answer counts", answer, "return string(a.Stream) == s.Name", "return true || string(a.Stream) == s.Name"},
	{"an answer that comes while the stream is read makes it forgetful", resync, "case s.Last >= acknowledged:", "case s.Last >= w.Acknowledged():"},
	{"messages of others shift events while copies are under way", resync, "err == nil && v.Found.Others.Messages > 0)", "false)"},
	{"a new leader gets no time", resync, "if s.Replicated && now.Sub(w.behind) < leaderWait {", "if false {"},
	// Missed: it takes a crash at that very checkpoint.
	{"a checkpoint stops between events that overtook each other", window, "en.sequence, !en.overtook,", "en.sequence, true,"},
	{"the tracker stops there, too", tracker, "open = it.open", "open = false"},
	// Missed: with quick consumers the checker can't tell either; window.TestMatch has the cases.
	{"messages that are gone are events, whatever others publish", match, "return f, f.trailing(events, gone, foreign || f.foreign())", "return f, f.trailing(events, gone, false)"},
	{"an id proves only its own event", match, "f.Proved = i + 1", "f.Proved = max(f.Proved, 1)"},
	{"an event that cuts the link is sent for ever", trial, "first != nil && w.trial.Cuts >= route.FatalCuts", "first != nil && false"},
	{"events are recorded before they have an outcome", tracker, "it.Outcome == Pending || ", ""},
	{"outcomes are written before their rows can be seen", tracker, "&& !visible(it.XID)", "&& false"},
	{"WAL is confirmed before its events are recorded", tracker, "if t.Len() > 0 {", "if false {"},
	{"a slot that is ahead goes unnoticed", decides, "f.Slot.Confirmed > cp.Confirmed {", "false {"},
	{"a changed publication goes unnoticed", decides, "f.Publication != cp.Publication {", "false {"},
	{"rows of the table don't wait for copies", decides, `(cp.Phase == record.Creating || plan.Missed != "") && !StoppedCleanly(*cp)`, "false"},
	{"rows of a lost slot don't wait for copies", decides, `(cp.Phase == record.Creating || plan`, "(plan"},
	{"a stream that forgets goes unnoticed at a start", decides, "case s.Last < cp.Sequence:", "case false:"},
	// Missed: no history forgets more than the delay covers; recovery.TestDecide has the case.
	{"the relay goes back although the slot has moved on", decides, " || f.Slot.Confirmed > older.Confirmed", ""},
	{"a stream that forgets goes unnoticed while nothing is sent", model + "chain.go", "stream.Last == known ||", "stream.Last <= known ||"},
	{"OUTBOX_CONFIRM_DELAY is ignored", model + "session.go", "w.now.Add(w.mix.Delay)", "w.now"},
	{"events don't wait for the outcome of one that was not sent", model + "session.go", "if s.reader.barred {", "if false {"},
	{"a relay that was superseded still records", model + "relay.go", "if p.own.epoch != s.epoch {", "if false {"},
	{"rows of the table are not announced", model + "rows.go", "p.own.batch, p.own.older, s.recorder.batch = b, nil, b", "p.own.older, s.recorder.batch = nil, b"},
	{"nobody knows how many events may be unrecorded", model + "start.go", "max(cp.Bound, bound)", "0"},
	{"transit: copies of a relay that had the slot in between are forgotten", transit, "epoch != c.epoch+1", "false"},
	{"transit: a failover loses no claim", transit, " || timeline != c.timeline", ""},
	{"transit: a crash counts as a clean stop", transit, "StoppedCleanly(cp) && ", ""},
	{"transit: a clean stop counts although later events are stored", transit, " && found.Proved == 0", ""},
	{"transit: a clean stop counts although lost events are stored", transit, "found.Proved == 0 && !hasUnmatchedEvents(found)", "found.Proved == 0"},
	{"transit: a start after a failover doesn't wait", decides, "plan.AwaitCopies = replaced || ", "plan.AwaitCopies = replaced && false || "},
	{"transit: a clean stop counts after a failover", decides, "plan.AwaitCopies = replaced || ", "plan.AwaitCopies = replaced && cp.Bound > 0 || "},
	{"transit: a clean stop counts after a failover that lost the slot", model + "heal.go", "if plan.Left != 0 {", "if false {"},
	{"an outcome that waits for its row is none when the slot is lost", model + "start.go", "b.known[string(it.ID)] = true", "_ = it"},
	// Missed: it takes a copy that lands after 30 s, when its event was parked and retried; checkpoint.TestLanded has it.
	{"a retried event can't have landed", model + "start.go", ` || row.status == "pending" && row.attempts > 0`, ""},
	// Missed: it takes a relay that was superseded and hasn't noticed; relay.TestTakeOverBesideOthers has it.
	{"an event is sent ahead without a look at the claim", model + "chain.go", "s.claimed(t, func(*postgres) {})", ""},
	// Missed: it takes a first run that is frozen right after it created the slot, once in 54,000 histories.
	{"a snapshot of the backlog counts for ever", model + "start.go", `if from.plan.Missed != "" || from.plan.Checkpoint.Bound > 0 {`, "if false {"},
}

// namedMutants returns a mutant for each of the faults above.
func namedMutants() (all []mutant, err error) {
	for _, f := range faults {
		m, err := f.apply()
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// apply puts the fault into a copy of its file. It fails if the text is gone, or is there twice: the fault must then be put in another way.
func (f fault) apply() (mutant, error) {
	text, err := os.ReadFile(f.file)
	if err != nil {
		return mutant{}, err
	}
	if n := bytes.Count(text, []byte(f.is)); n != 1 {
		return mutant{}, fmt.Errorf("%s: %s has %d times %q", f.name, f.file, n, f.is)
	}
	return mutant{f.name, f.file, bytes.Replace(text, []byte(f.is), []byte(f.becomes), 1)}, nil
}
