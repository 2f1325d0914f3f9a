package drills

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// tally counts the outcomes of the events of all drills.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(outcome string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[outcome]++
}

func (t *tally) String() string {
	var text strings.Builder
	for _, outcome := range slices.Sorted(maps.Keys(t.counts)) {
		fmt.Fprintf(&text, "%6d  %s\n", t.counts[outcome], outcome)
	}
	return text.String()
}

// These are the words of status.
const (
	allIsWell    = "Nothing is wrong."
	undoneReport = "a failover or restore"
	lossReport   = "the stream has lost messages"
	missedReport = "the stream can lack rows"
	emitReport   = "no relay has read the calls of outbox_emit"
)

func (d *drill) hasReported(words string) bool { return strings.Contains(d.reports, words) }

func (d *drill) judge(outcomes *tally) {
	d.judgeEffects(outcomes)
	faults := map[string][]int{}
	for n, e := range d.events {
		outcome, isFine := d.judgeEvent(e)
		outcomes.add(outcome)
		if !isFine {
			faults[outcome] = append(faults[outcome], n)
		}
	}
	if len(faults) > 0 {
		d.Errorf("events: %v", faults)
	}
	if d.hasReported(lossReport) && !d.hasLostMessages() || d.hasReported(undoneReport) && d.has("planned", "postgres-intact") {
		d.Error("status reports a harm that hasn't happened")
	}
	isCleanMove := d.has("planned") && d.has("postgres-intact", "dump-other-cluster", "pg_upgrade") && !d.hasLostMessages()
	if isCleanMove && (d.hasReported(missedReport) || !d.hasReported(allIsWell) && !d.hasReported(emitReport)) {
		d.Error("status reports something after a clean move")
	}
	// The notice of other publishers ends after 32 events.
	for judged := len(d.events); len(d.events) < judged+32; {
		d.write()
	}
	d.require("wait")
	// A relay learns of an acceptance only at its next survey or start.
	d.relay.Terminate()
	d.startRelay()
	if !strings.HasSuffix(d.readStatus(), allIsWell) {
		d.Error("the manual's steps haven't ended all reports")
	}
}

func (d *drill) judgeEvent(e *event) (outcome string, isFine bool) {
	isDelivered := e.id != ""
	switch {
	case isDelivered && slices.ContainsFunc(d.events, func(other *event) bool { return other != e && other.id == e.id }):
		return "SHARES ITS ID with another event", false
	case e.predatesRelay && isDelivered:
		return "SENT, though it is older than the relay", false
	case e.predatesRelay, e.isUndone && !isDelivered:
		return "rightly not delivered", true
	case e.isUndone:
		return d.judgeUndone(e)
	case !isDelivered:
		return d.judgeMissing(e)
	case e.deliveries > 1 && strings.Contains(d.transcript.String(), "REPEAT"):
		return "repeated, as adopt has warned", true
	case e.deliveries > 1:
		return "REPEATED without a warning", false
	}
	return "delivered", true
}

func (d *drill) judgeUndone(e *event) (outcome string, isFine bool) {
	isLogged := regexp.MustCompile(`transactions lost.* ids=.*\b` + e.rowID() + `\b`).MatchString(d.transcript.String())
	switch {
	case d.has("any"):
		return "undone and unreported with any: limits.md#a-failover-or-restore-undoes-transactions", true
	case e.isLostByNATS:
		return "undone and unreported, since NATS has lost its message: limits.md#a-failover-or-restore-undoes-transactions", true
	case d.hasReported(undoneReport) && isLogged:
		return "undone, and reported with its id", true
	case d.hasReported(undoneReport) && d.has("work-queue"):
		return "undone, and reported without its id, since its message is consumed", true
	}
	return "UNDONE and unreported", false
}

func (d *drill) judgeMissing(e *event) (outcome string, isFine bool) {
	switch {
	case !e.isEmitted && (!d.has("delete") || !e.isLostByNATS):
		return "MISSING, though it has a row", false
	case e.isLostByNATS && d.hasReported(lossReport), e.isEmitted && d.hasReported(emitReport):
		return "missing without a row, and reported", true
	case e.isLostByNATS && d.has("any"):
		return "missing without a row, and unreported with any: limits.md#nats-loses-acknowledged-messages", true
	}
	return "MISSING and unreported", false
}
