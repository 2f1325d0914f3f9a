package ops

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dustin/go-humanize"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
)

// textWidth is the longest line of the text in characters, unless one word is longer.
const textWidth = 80

// report is aligned text: labels on the left, and lines next to them.
type report struct{ strings.Builder }

// labelWidth is the width of the column of labels, in characters.
const labelWidth = 12

// line adds a line. An empty label continues the one above.
func (r *report) line(label, format string, args ...any) {
	hang(&r.Builder, fmt.Sprintf("%-*s", labelWidth, label), strings.Repeat(" ", labelWidth), fmt.Sprintf(format, args...))
}

// hang writes text behind head, and breaks it between words where the line is too long. The lines that
// follow begin with margin.
func hang(b *strings.Builder, head, margin, text string) {
	for _, part := range wrap(quote.Line(text), textWidth-utf8.RuneCountInString(head)) {
		fmt.Fprintf(b, "%s%s\n", head, part)
		head = margin
	}
}

// unbreakable matches a word. Commands and quoted names count as one, so that they can be pasted.
var unbreakable = regexp.MustCompile("(?:`(?:outbox-relay|nats) [^`]*`|" + `"[^"]*"|\S)+`)

// wrap breaks text between words into lines of at most width characters. Text that fits stays as it is,
// with any spaces that align it. Lines after the first are indented by two more.
func wrap(text string, width int) []string {
	if utf8.RuneCountInString(text) <= width {
		return []string{text}
	}
	var lines []string
	line := ""
	for _, word := range unbreakable.FindAllString(text, -1) {
		switch {
		case line == "":
			line = word
		case utf8.RuneCountInString(line)+1+utf8.RuneCountInString(word) > width:
			lines = append(lines, line)
			line = "  " + word
		default:
			line += " " + word
		}
	}
	return append(lines, line)
}

// text is the status for people: the verdict, one paragraph for each part, and then the problems that the verdict doesn't cover.
func (s *Status) text() string {
	var r report
	outage, unrelated := splitOutage(s.found)
	r.writeVerdict(outage, s.found)
	switch {
	case s.Relay != nil && outage != nil && outage.StopsAllEvents() && isPublishing(relay.State(s.Relay.State)):
		r.line("relay", "running on this machine, but blocked")
	case s.Relay != nil:
		r.line("relay", "%s, on this machine", s.Relay.State)
	case s.Slot != nil && s.Slot.Active:
		r.line("relay", "not asked for its warnings: none answers on OUTBOX_HTTP_ADDR")
	}
	s.slotText(&r)
	s.lagText(&r)
	s.checkpointText(&r)
	s.streamText(&r, outage)
	s.consumersText(&r)
	s.rowsText(&r)
	s.batchText(&r)
	s.failuresText(&r)
	r.writeProblems(outage, unrelated)
	return r.String()
}

func (s *Status) slotText(r *report) {
	if s.Slot == nil {
		r.line("slot", "does not exist")
		return
	}
	use := "no relay reads from it"
	if s.Slot.Active {
		use = "a relay reads from it"
		if s.Slot.ConfirmedLSN == "0/0" {
			use = "a relay is creating it"
		}
		if s.Slot.ActivePID != nil {
			use += fmt.Sprintf(" (walsender %d)", *s.Slot.ActivePID)
		}
	}
	r.line("slot", "%s (%s): %s", s.Slot.Name, s.Slot.Plugin, use)
	r.line("", "%s", figure.SlotWAL(s.Slot.WALStatus, s.Slot.HeldBytes, s.Slot.SafeWALSize))
	r.line("", "restart %s, confirmed %s", s.Slot.RestartLSN, s.Slot.ConfirmedLSN)
}

// lagText says how far the relay is behind, in time and in bytes of WAL. The bytes count the changes of all
// tables, so a lag in bytes alone need not be one of events.
func (s *Status) lagText(r *report) {
	label := ""
	switch {
	case s.Rows.Error != nil:
		label = "lag"
	case s.Rows.LagSeconds == nil && s.Rows.Pending != nil:
		r.line("lag", "in time: unknown, because the pending rows have no creation time")
	case s.Rows.LagSeconds == nil:
		r.line("lag", "in time: unknown, because rows carry no publish status in keep mode")
	case s.Rows.OldestPendingAt == nil:
		r.line("lag", "no pending row was found")
	default:
		r.line("lag", "the oldest pending row has waited for %s", seconds(*s.Rows.LagSeconds))
	}
	if s.Slot != nil {
		r.line(label, "the slot is %s of WAL behind, counting changes of all tables", figure.Size(s.Slot.LagBytes))
	}
}

func (s *Status) checkpointText(r *report) {
	c := s.Checkpoint
	if c == nil {
		r.line("checkpoint", "none")
		return
	}
	r.line("checkpoint", "%s, saved %s ago", figure.Place(c.Stream, humanize.Comma(c.StreamSequence)), seconds(c.AgeSeconds))
	if c.ForeignSeen {
		r.line("", "messages of other publishers were seen in the stream")
	}
}

func (s *Status) streamText(r *report, outage *problem.Group) {
	streams := s.Streams
	if len(streams) == 0 {
		streams = []StreamStatus{s.Stream}
	}
	for _, stream := range streams {
		switch {
		case stream.Error != nil && outage != nil && strings.Contains(outage.Cause.What, *stream.Error):
			r.line("stream", "%s: see above", stream.Name)
		case stream.Error != nil:
			r.line("stream", "%s: %s", stream.Name, *stream.Error)
		case stream.LastSequence == nil:
			r.line("stream", checks.NoStreamYet)
		default:
			r.line("stream", "%s: last sequence %s, %s, %s", stream.Name, humanize.Comma(int64(*stream.LastSequence)),
				figure.Count(int64(*stream.Messages), "message"), figure.Size(int64(*stream.Bytes)))
		}
	}
}

// rowsText shows the numbers of rows. Estimates are rounded, and marked as such.
func (s *Status) rowsText(r *report) {
	rows := s.Rows
	if rows.Error != nil {
		r.line("rows", "not counted: %s", *rows.Error)
		return
	}
	label := "rows"
	count := func(what string, n *int64, exact bool, hedge string) {
		if n == nil {
			return
		}
		text := humanize.Comma(*n)
		if !exact {
			text = hedge + humanize.Comma(figure.Coarse(*n))
		}
		r.line(label, "%-10s%s", what, text)
		label = ""
	}
	about := func(what string, n *int64) { count(what, n, rows.Exact, "about ") }
	about("pending", rows.Pending)
	about("scheduled", rows.Scheduled)
	about("published", rows.Published)
	about("kept", rows.Kept)
	if rows.Followers != nil && *rows.Followers > 0 {
		count("parked", new(*rows.Failed-*rows.Followers), rows.FailedExact, "at least ")
		count("followers", rows.Followers, rows.FailedExact, "at least ")
	} else {
		count("parked", rows.Failed, rows.FailedExact, "at least about ")
	}
	if rows.Exact {
		return
	}
	among := ""
	if rows.PendingInNewest != nil {
		among = fmt.Sprintf(" (%s pending)", humanize.Comma(*rows.PendingInNewest))
	}
	r.line("", "exact for the newest %s rows%s and for parked ones; of older rows, one page in %s was read",
		humanize.Comma(rows.CountedNewest), among, humanize.Comma(rows.SampledEachPages))
}

// batchText shows a backfill that is under way, and the present or the last batch.
func (s *Status) batchText(r *report) {
	if s.Checkpoint != nil && s.Checkpoint.Phase == "backfilling" {
		r.line("backfill", "%s done so far", figure.Rows(s.Checkpoint.Backfilled))
	}
	b := s.Batch
	if b == nil {
		return
	}
	kind := b.Kind
	switch {
	case b.Run != nil && b.Kind == string(record.Retry): // a sweep is stored as a retry that has a run
		kind = string(record.Sweep)
	case b.Run != nil:
		kind += " " + *b.Run
	}
	if b.Done < b.Rows {
		r.line("batch", "%s: %s of %s done, begun %s ago", kind, humanize.Comma(int64(b.Done)), figure.Rows(int64(b.Rows)), seconds(b.AgeSeconds))
		return
	}
	// The size of a finished batch would mislead, since a long replay or repair has many batches.
	r.line("batch", "none is running; the last %s was %s ago", kind, seconds(b.AgeSeconds))
}

// failuresText lists the newest failed rows, each with its last reason.
func (s *Status) failuresText(r *report) {
	label := "parked id"
	for _, f := range s.Failures {
		times := ""
		if f.Attempts > 1 {
			times = fmt.Sprintf(", %d times", f.Attempts)
		}
		printLine(r, "%-*s%s", labelWidth, label, quote.Shell(f.ID)) // as an argument for retry
		types := strings.TrimSpace(f.AggregateType + " " + f.EventType)
		if types != "" {
			types += ", "
		}
		r.line("", "  %s%s UTC%s", types, f.FailedAt.Format(time.DateTime), times)
		for _, part := range wrap(f.Reason, textWidth-labelWidth-2) {
			r.line("", "  %s", part)
		}
		label = ""
	}
}

func seconds(s float64) string { return figure.Span(time.Duration(s * float64(time.Second))) }
