package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/ops/locate"
	"outbox-relay/sink/message"
	"outbox-relay/sink/streamview"
)

// Show has the options of the command show. Either ID or AggregateID is set.
type Show struct {
	ID, AggregateID string
	JSON            bool
}

// Show prints where events are. It is an error if it finds neither a row nor a message.
func (a Admin) Show(ctx context.Context, s Show) error {
	result, err := a.locate(ctx, s, locate.MaxRowBytes)
	if err == nil {
		err = show(a.Out, (*located)(result), s.JSON)
	}
	if err == nil && len(result.Events) == 0 {
		return errors.New("not located: no row was found, and no message in the searched parts of the stream")
	}
	return err
}

// locate needs an answer only from Postgres. maxContent is as in locate.Rows.
func (a Admin) locate(ctx context.Context, s Show, maxContent int) (result *locate.Result, err error) {
	err = a.useAndRetry(ctx, locate.Settings(), func(conn *pgx.Conn) (err error) {
		a.Sink.Message.Columns = a.Table.Columns
		rows := locate.Rows{Conn: conn, Table: a.Table, MaxContent: maxContent,
			Subject: func(e *event.Event) string { return message.Subject(a.Sink.Message, e) }}
		if s.ID != "" {
			result, err = rows.FindByID(ctx, s.ID)
		} else {
			result, err = rows.FindByAggregate(ctx, s.AggregateID)
		}
		if err != nil {
			return err
		}
		if record, err := provenance.Read(ctx, conn, a.Table); err == nil { // show also works without a checkpoint
			result.ConsumersAhead = record.ConsumersAhead
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := a.useEachStream(ctx, func(stream *streamview.Stream) error { return result.AddMessages(ctx, stream) }); err != nil {
		result.Notes = append(result.Notes, "The stream could not be searched: "+err.Error())
	}
	return result, nil
}

// located gives the result its text.
type located locate.Result

func (l *located) text() string {
	var b strings.Builder
	for _, e := range l.Events {
		printLine(&b, "%-*s%s", labelWidth, "event", quote.Shell(e.ID))
		for _, f := range describeEvent(e) {
			printLine(&b, "%-*s%s", labelWidth, f.Label, shortenDetail(f.Text))
		}
		b.WriteByte('\n')
	}
	for _, note := range l.Notes {
		hang(&b, "", "", note)
	}
	return b.String()
}

// shortenDetail keeps a large payload or header from flooding the terminal.
func shortenDetail(text string) string {
	if len(text) <= quote.MaxReason {
		return text
	}
	return fmt.Sprintf("%s (cut: --json prints all %s)", quote.CutReason(text), figure.Size(int64(len(text))))
}

// detail is a line about an event, for the terminal and the page.
type detail struct {
	Label string `json:"label"`
	Text  string `json:"text"`
}

type details []detail

// add leaves out an empty text.
func (f *details) add(label, text string) {
	if text != "" {
		*f = append(*f, detail{label, text})
	}
}

func (f *details) addTime(label string, at time.Time) {
	if !at.IsZero() {
		f.add(label, at.Format(time.RFC3339Nano))
	}
}

func describeEvent(e *locate.Event) (f details) {
	row := e.Row
	m := e.Message
	if row == nil {
		f.add("row", "none found: it was deleted, or the event never had one")
	} else {
		f.add("row", row.State+", in "+row.Table)
		f.add("reason", row.Reason)
		f.add("aggregate", strings.TrimSpace(row.AggregateType+" "+row.AggregateID))
		f.add("type", row.EventType)
		f.addTime("created", row.CreatedAt)
		f.addTime("due", row.DueAt)
		f.addTime("marked", row.PublishedAt)
		f.add("headers", row.Headers)
		f.add("payload", row.Payload)
	}
	if m == nil {
		switch row.State {
		case "parked", "scheduled":
		case "pending":
			f.add("message", "not located: it is probably not published yet; "+invocation.AddEnvFiles("`outbox-relay status` says why events wait"))
		default:
			f.add("message", "not located: it may be waiting, in flight, consumed, expired, or outside the searched range; "+
				invocation.AddEnvFiles("in a stream of the relay's own, `outbox-relay verify` says whether it is missing"))
		}
		return f
	}
	f.add("message", fmt.Sprintf("sequence %d of stream %s", m.Sequence, m.Stream))
	f.add("replay", m.Replay)
	f.add("subject", m.Subject)
	f.addTime("stored", m.StoredAt)
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		f.add("header", name+": "+strings.Join(m.Headers[name], ", "))
	}
	if row == nil || row.Payload != m.Payload {
		f.add("body", m.Payload)
	}
	for _, d := range e.Consumers {
		f.add("consumer", d.Consumer+": "+d.Text)
	}
	return f
}
