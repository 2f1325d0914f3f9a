package pipeline

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
)

// This file reads the commands of a story, and writes its output.

// command is one line of a story, such as "insert e1 e2 status=failed".
type command struct {
	t    *testing.T
	verb string
	args []datadriven.CmdArg
}

func parseStep(t *testing.T, d *datadriven.TestData) []command {
	step := []command{{t, d.Cmd, d.CmdArgs}}
	for line := range strings.Lines(d.Input) {
		verb, args, err := datadriven.ParseLine(strings.TrimSpace(line))
		if err != nil {
			d.Fatalf(t, "%v", err)
		}
		step = append(step, command{t, verb, args})
	}
	return step
}

func (c command) has(key string) bool {
	return slices.ContainsFunc(c.args, func(arg datadriven.CmdArg) bool { return arg.Key == key })
}

func (c command) list(key string) []string {
	for _, arg := range c.args {
		if arg.Key == key {
			return arg.Vals
		}
	}
	return nil
}

func (c command) text(key string) string { return strings.Join(c.list(key), ",") }

func (c command) number(key string) int { return c.parseNumber(c.text(key)) }

// parseNumber returns 0 for an empty text.
func (c command) parseNumber(text string) int {
	n, err := strconv.Atoi(cmp.Or(text, "0"))
	if err != nil {
		c.t.Fatalf("%s: %v", c.verb, err)
	}
	return n
}

func (c command) parsePosition(text string) event.Position {
	commit, ordinal, _ := strings.Cut(text, "/")
	return event.Position{Commit: pglogrepl.LSN(c.parseNumber(commit)), Ordinal: uint64(c.parseNumber(ordinal))}
}

// idRange matches e1, e1..3, and the same with a table in front: b.e1.
var idRange = regexp.MustCompile(`^(?:(\w+)\.)?e(\d+)(?:\.\.(\d+))?$`)

// ids returns the ids among the arguments, as the relay writes them.
func (c command) ids() (ids []string) {
	for _, arg := range c.args {
		ids = append(ids, c.parseIDs(arg.Key)...)
	}
	return ids
}

func (c command) parseIDs(words ...string) (ids []string) {
	for _, word := range words {
		match := idRange.FindStringSubmatch(word)
		if match == nil {
			continue
		}
		prefix := ""
		if match[1] != "" {
			prefix = `"public"."` + match[1] + `":`
		}
		for n := c.parseNumber(match[2]); n <= c.parseNumber(cmp.Or(match[3], match[2])); n++ {
			ids = append(ids, fmt.Sprintf("%se%d", prefix, n))
		}
	}
	return ids
}

// tablePrefix matches the name of a table in front of an id.
var tablePrefix = regexp.MustCompile(`"public"\."(\w+)":`)

func tableOf(id string) string {
	if match := tablePrefix.FindStringSubmatch(id); match != nil {
		return match[1]
	}
	return "events"
}

func formatPosition(p event.Position) string {
	return fmt.Sprintf("%d/%d", uint64(p.Commit), p.Ordinal&^event.AllTables)
}

func formatIDs(ids []string) string { return strings.Join(abridge(ids), " ") }

// abridge leaves out the middle of a long list.
func abridge(all []string) []string {
	if len(all) <= 8 {
		return all
	}
	return []string{all[0], fmt.Sprintf("[%d more]", len(all)-2), all[len(all)-1]}
}

// textIf returns the text if the condition holds, and otherwise an empty string.
func textIf(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}

// transcript collects the output of a step. It is also the handler of the pipeline's log. Safe for concurrent use.
type transcript struct {
	mu          sync.Mutex
	lines, last []string
}

func (t *transcript) add(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, fmt.Sprintf(format, args...))
}

// addLast adds a line at the end of the step's output, for a goroutine that races with the reader.
func (t *transcript) addLast(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = append(t.last, fmt.Sprintf(format, args...))
}

// take returns the output so far, and forgets it. It abridges each long run of lines that begin with the same word.
func (t *transcript) take() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var shown []string
	for len(t.lines) > 0 {
		word, _, _ := strings.Cut(t.lines[0], " ")
		run := 1
		for run < len(t.lines) && strings.HasPrefix(t.lines[run], word) {
			run++
		}
		shown = append(shown, abridge(t.lines[:run])...)
		t.lines = t.lines[run:]
	}
	shown = append(shown, t.last...)
	t.last = nil
	return tablePrefix.ReplaceAllString(strings.Join(shown, "\n"), "$1.")
}

func (t *transcript) Enabled(context.Context, slog.Level) bool { return true }
func (t *transcript) WithAttrs([]slog.Attr) slog.Handler       { return t }
func (t *transcript) WithGroup(string) slog.Handler            { return t }

// Handle adds the beginning of a log message, with the attributes that name or count events.
func (t *transcript) Handle(_ context.Context, r slog.Record) error {
	line, _, _ := strings.Cut(r.Message, ":")
	for attr := range r.Attrs {
		if slices.Contains([]string{"id", "ids", "rows", "events", "left_out"}, attr.Key) {
			line += " " + attr.String()
		}
	}
	t.add("log: %s", line)
	return nil
}

// showState prints the answers that the pipeline gives to the rest of the relay.
func (s *story) showState() {
	p := s.pipeline
	progress := p.Progress()
	s.out.add("read up to %d, confirmable up to %d", uint64(p.Received()), uint64(s.tracker.Safe()))
	for _, line := range []string{
		textIf(!progress.OldestCommit.IsZero(), "an event is read and not sent"),
		textIf(!progress.LastAck.At.IsZero(), "an event of the slot was acknowledged"),
		textIf(progress.Bulk != "", "a "+progress.Bulk+" has advanced"),
		textIf(p.AwaitsCommit(), "events wait for the end of their transaction"),
		textIf(!p.HasPassedFound(), "the stream has events that are not passed yet"),
		textIf(p.Others() != "", "others publish on "+p.Others()),
		textIf(p.Halted() != nil, "halted"),
		textIf(p.TakeCatchUp() && len(p.SweepWanted()) > 0, "a sweep is wanted"),
		textIf(len(p.ReleaseWanted()) > 0, "a search is wanted"),
	} {
		if line != "" {
			s.out.add("%s", line)
		}
	}
}

// showMetrics prints the counters of events that are not 0.
func (s *story) showMetrics() {
	families, err := s.registry.Gather()
	if err != nil {
		s.t.Fatal(err)
	}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			name := strings.TrimPrefix(family.GetName(), "outbox_relay_")
			for _, label := range metric.GetLabel() {
				name += " " + label.GetValue()
			}
			if value := metric.GetCounter().GetValue(); value > 0 && !strings.Contains(name, "bytes") {
				s.out.add("%s: %.0f", name, value)
			}
		}
	}
}
