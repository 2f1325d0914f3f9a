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
	allIsWell     = "Nothing is wrong."
	undoneReport  = "a failover or restore"
	lossReport    = "the stream has lost messages"
	rowlessReport = "NATS has lost events that the relay can't send again"
	missedReport  = "the stream can lack rows"
	emitReport    = "no relay has read the calls of outbox_emit"

	uncheckedEventsReport = "the last published events couldn't be checked"
	uncheckedRowsReport   = "before the move couldn't be checked"
	foreignReport         = "other clients have published"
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
	d.judgeReports(outcomes)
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

// judgeReports is the opposite of judgeEvent: it fails the drill if status reports a harm that hasn't happened.
func (d *drill) judgeReports(outcomes *tally) {
	hasKeptTransactions := d.has("planned", "postgres-intact", "pg_upgrade", "restart", "restart-without-slot", "switchover")
	// A relay that was killed just after its start or its last event can't show that it had stopped in order.
	mayHaveMissedRows := d.has("sudden") || d.has("point-in-time", "before-failover", "disk-snapshot", "dump-same-cluster", "restart-without-slot", "switchover")
	for report, isFalse := range map[string]bool{
		lossReport:    !d.hasLostMessages(),
		rowlessReport: !d.hasLostMessages(),
		undoneReport:  hasKeptTransactions,
		missedReport:  !mayHaveMissedRows && !d.hasLostMessages() || d.has("restart", "postgres-intact"),
		foreignReport: d.hasReported(undoneReport),
	} {
		if isFalse && d.hasReported(report) {
			d.Errorf("status wrongly says %q", report)
		}
	}
	for report, excuse := range map[string]string{uncheckedEventsReport: d.excuseUncheckedEvents(), uncheckedRowsReport: d.excuseUncheckedRows()} {
		switch {
		case !d.hasReported(report):
		case excuse == "":
			d.Errorf("status says %q, and limits.md doesn't name this case", report)
		default:
			outcomes.add("drills with the notice \"couldn't be checked\", " + excuse + ": limits.md#a-restore-or-move-cant-be-checked")
		}
	}
	isClean := d.has("planned") && d.has("postgres-intact", "restart", "dump-other-cluster", "pg_upgrade") && !d.hasLostMessages()
	if isClean && !d.hasReported(allIsWell) && !d.hasReported(emitReport) && !d.hasReported(uncheckedRowsReport) {
		d.Error("status reports something after a clean restart or move")
	}
}

// excuseUncheckedEvents returns the case of limits.md that applies, or "".
func (d *drill) excuseUncheckedEvents() string {
	switch {
	case d.has("planned", "any", "postgres-intact"), d.has("restart") && !d.hasSkippedMessages:
		return ""
	case d.has("unreadable-table"):
		return "since a table couldn't be read"
	case d.has("work-queue"):
		return "since the messages are consumed"
	case d.has("emit", "delete", "rows") && d.has("restart-without-slot", "disk-snapshot"):
		return "since an event needn't have a row"
	}
	return ""
}

// excuseUncheckedRows returns the case of limits.md that applies, or "".
func (d *drill) excuseUncheckedRows() string {
	hasNothingToCompare := d.has("any", "work-queue", "delete") || d.hasLostMessages()
	switch {
	case !d.has("dump-other-cluster", "pg_upgrade") || !d.has("keep", "no-backfill"):
		return ""
	case d.has("unreadable-table"):
		return "since a table couldn't be read"
	case d.has("local-time") && hasNothingToCompare:
		return "since the rows' times have no zone"
	}
	return ""
}

func (d *drill) judgeEvent(e *event) (outcome string, isFine bool) {
	isDelivered := e.id != ""
	switch {
	case isDelivered && slices.ContainsFunc(d.events, func(other *event) bool { return other != e && other.id == e.id }):
		return "SHARES ITS ID with another event", false
	case e.predatesRelay && isDelivered && d.has("local-time") && strings.Contains(d.transcript.String(), "$ verify --repair --all"):
		return "older than the relay, and sent by verify --repair --all: limits.md#a-restore-or-move-cant-be-checked", true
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
	isShownByPendingRows := !d.has("emit", "delete", "keep", "rows", "no-backfill")
	switch {
	case d.has("any"):
		return "undone and unreported with any: limits.md#a-failover-or-restore-undoes-transactions", true
	case e.isLostByNATS:
		return "undone and unreported, since NATS has lost its message: limits.md#a-failover-or-restore-undoes-transactions", true
	case d.hasReported(undoneReport) && isLogged:
		return "undone, and reported with its id", true
	case d.hasReported(undoneReport) && d.has("work-queue"):
		return "undone, and reported without its id, since its message is consumed", true
	case d.hasReported(uncheckedEventsReport) && (d.has("unreadable-table") || d.has("work-queue") && !isShownByPendingRows):
		return "undone, and reported as unchecked: limits.md#a-restore-or-move-cant-be-checked", true
	}
	return "UNDONE and unreported", false
}

func (d *drill) judgeMissing(e *event) (outcome string, isFine bool) {
	switch {
	case !e.isEmitted && (!d.has("delete") || !e.isLostByNATS):
		return "MISSING, though it has a row", false
	case e.isLostByNATS && (d.hasReported(lossReport) || d.hasReported(rowlessReport)), e.isEmitted && d.hasReported(emitReport):
		return "missing without a row, and reported", true
	case e.isLostByNATS && d.has("any"):
		return "missing without a row, and unreported with any: limits.md#nats-loses-acknowledged-messages", true
	}
	return "MISSING and unreported", false
}
