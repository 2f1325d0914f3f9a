package dev

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// line is one line of the output. The names of its JSON are stable.
type line struct {
	Time time.Time `json:"time"`
	Type string    `json:"type"` // ready, event, parked, reset, note or problem

	Message  string            `json:"message,omitempty"`
	Details  map[string]string `json:"details,omitempty"`
	Stream   string            `json:"stream,omitempty"`
	Subjects []string          `json:"subjects,omitempty"`
	Page     string            `json:"page,omitempty"`

	ID       string          `json:"id,omitempty"`
	Subject  string          `json:"subject,omitempty"`
	Sequence uint64          `json:"sequence,omitempty"`
	Payload  json.RawMessage `json:"payload,omitempty"`
	Base64   string          `json:"payload_base64,omitempty"` // a payload that is not JSON

	body []byte // the payload as it was published
	text string // the details, in the order of the log
}

// Printer writes dev's lines in the order in which they were added. Adding never blocks, since the relay must not wait for a
// terminal. Safe for concurrent use.
type Printer struct {
	asJSON bool
	debug  slog.Handler // gets the relay's whole log; nil: nobody does
	added  chan struct{}

	mu       sync.Mutex
	queue    []line
	early    []line // events before the first line "ready", which programs wait for
	wasReady bool
	hasNote  bool   // the line about encoded dots was printed; each new relay would repeat it
	waiting  string // the reason that was printed last, since dev was last ready
}

// NewPrinter returns a printer, which writes only during Run. debug may be nil.
func NewPrinter(asJSON bool, debug slog.Handler) *Printer {
	return &Printer{asJSON: asJSON, debug: debug, added: make(chan struct{}, 1)}
}

// Run writes lines until ctx ends and none is left, or a write fails.
func (p *Printer) Run(ctx context.Context, out io.Writer) error {
	for hasEnded := false; !hasEnded; {
		select {
		case <-ctx.Done():
			hasEnded = true
		case <-p.added:
		}
		p.mu.Lock()
		lines := p.queue
		p.queue = nil
		if hasEnded {
			lines = append(lines, p.early...)
		}
		p.mu.Unlock()
		for _, l := range lines {
			if _, err := io.WriteString(out, p.format(l)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *Printer) format(l line) string {
	if p.asJSON {
		return l.formatJSON()
	}
	text := l.Message + l.text
	switch l.Type {
	case "event":
		text = l.Subject + "  " + string(l.body)
		if !utf8.Valid(l.body) {
			text = l.Subject + `  \x` + hex.EncodeToString(l.body)
		}
	case "parked":
		text = strings.TrimLeft(l.Subject+"  "+l.ID+": "+l.Message, " ")
	}
	return fmt.Sprintf("%s %-7s %s\n", l.Time.Format("15:04:05.000"), l.Type, quote.Line(text))
}

func (l line) formatJSON() string {
	l.Payload = l.body
	if !json.Valid(l.body) || !utf8.Valid(l.body) {
		l.Payload = nil
		l.Base64 = base64.StdEncoding.EncodeToString(l.body)
	}
	var document strings.Builder
	encoder := json.NewEncoder(&document)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(l) // the payload is valid, and a Builder takes everything
	return quote.JSON(document.String())
}

func (p *Printer) print(lines ...line) {
	if len(lines) == 0 {
		return
	}
	p.mu.Lock()
	for _, l := range lines {
		switch {
		case l.Type == "ready":
			p.queue = append(append(p.queue, l), p.early...)
			p.early = nil
			p.wasReady = true
			p.waiting = ""
		case l.Type == "note" && p.hasNote:
		case (l.ID != "" || l.Type == "note") && !p.wasReady:
			p.early = append(p.early, l)
		default:
			p.queue = append(p.queue, l)
		}
		p.hasNote = p.hasNote || l.Type == "note"
	}
	p.mu.Unlock()
	select {
	case p.added <- struct{}{}:
	default:
	}
}

func (p *Printer) printEvent(d relay.Done) {
	l := line{Time: d.At, Type: "parked", ID: string(d.Event.ID), Subject: d.Subject, Message: d.Reason}
	if d.Reason == "" {
		l.Type = "event"
		l.Stream = d.Stream
		l.Sequence = d.Sequence
		l.body = bytes.Clone(d.Event.Payload)
	}
	p.print(l)
}

func (p *Printer) printReady(db *database, stream sink.StreamConfig, page string, leavesOldRows bool) {
	message := "table " + postgres.Name(db.table.Schema, db.table.Name) + " of database " + db.name + " goes to "
	if stream.Name == route.AnyStream {
		message += "the application's streams"
	} else {
		message += "stream " + stream.Name
	}
	if stream.Subjects != "" {
		message += " on " + stream.Subjects
	}
	if leavesOldRows {
		message += ", without the rows from before this start"
	}
	if page != "" {
		message += "; status page: " + page
	}
	p.print(line{Time: time.Now(), Type: "ready", Message: message, Stream: stream.Name, Subjects: strings.Fields(stream.Subjects), Page: page})
}

func (p *Printer) printReset(cause, action string) {
	p.print(line{Time: time.Now(), Type: "reset", Message: cause + ": " + action})
}

// printWaiting prints why dev can't start the relay, once.
func (p *Printer) printWaiting(err error) {
	p.mu.Lock()
	isNew := p.waiting != fault.Of(err).What
	p.waiting = fault.Of(err).What
	p.mu.Unlock()
	if isNew {
		p.print(line{Time: time.Now(), Type: "problem", Message: "waiting: " + invocation.AddEnvFiles(strings.Join(strings.Fields(err.Error()), " "))})
	}
}

// problemLog is a slog.Handler that turns warnings, errors and the note about encoded dots into lines.
type problemLog struct {
	add   func(...line)
	debug slog.Handler
	attrs []slog.Attr
}

func (p *Printer) newLog() slog.Handler { return problemLog{add: p.print, debug: p.debug} }

func (h problemLog) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo || h.debug != nil
}

func (h problemLog) Handle(ctx context.Context, r slog.Record) error {
	r = r.Clone()
	r.AddAttrs(h.attrs...)
	if lineType := chooseLineType(r); lineType != "" {
		l := line{Time: r.Time, Type: lineType, Message: r.Message, Details: map[string]string{}}
		r.Attrs(func(a slog.Attr) bool {
			value := quote.Shorten(invocation.AddEnvFilesToAttr(a).Value.Resolve().String())
			l.Details[a.Key] = value
			if !repeat.IsPollCount(a) {
				l.text += "; " + a.Key + ": " + value
			}
			return true
		})
		h.add(l)
	}
	if h.debug == nil {
		return nil
	}
	return h.debug.Handle(ctx, r)
}

// chooseLineType returns an empty string for a record that gets no line.
func chooseLineType(r slog.Record) string {
	switch {
	case r.Message == fault.EncodedDotLogMessage:
		return "note"
	case r.Level >= slog.LevelWarn && r.Message != fault.ParkedLogMessage: // a parked event has a line of its own
		return "problem"
	}
	return ""
}

func (h problemLog) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.attrs = slices.Concat(h.attrs, attrs)
	return h
}

// WithGroup ignores the group: the relay's log has none.
func (h problemLog) WithGroup(string) slog.Handler { return h }

// heldLog keeps the problems of one relay until the supervisor takes them.
type heldLog struct {
	slog.Handler
	mu    sync.Mutex
	lines []line
}

func (p *Printer) newHeldLog() *heldLog {
	h := &heldLog{}
	h.Handler = problemLog{debug: p.debug, add: func(lines ...line) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.lines = append(h.lines, lines...)
	}}
	return h
}

func (h *heldLog) take() []line {
	h.mu.Lock()
	defer h.mu.Unlock()
	lines := h.lines
	h.lines = nil
	return lines
}
