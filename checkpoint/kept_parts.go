package checkpoint

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
)

// An argument of a statement is copied several times on its way to Postgres. To save memory, a large parked event is first sent
// in parts, each of which is stored in a session setting (set_config). The statement that records the event gets only the names
// of these settings.

// partSize is about the size of one part, in bytes.
const partSize = 1 << 20

// eventArgument returns the SQL argument that passes a parked event to Postgres. For a small event, the argument is the event's
// JSON. A large event is first stored in parts in session settings, and the argument lists the names of these settings.
func (s *Store) eventArgument(ctx context.Context, e *event.Event, columns event.Columns) (string, error) {
	columns.Charset = s.table.Columns.Charset
	first := len(s.parts)
	w := partWriter{send: func(part []byte) error { return s.sendPart(ctx, part) }}
	err := writeKeptEvent(&w, e, columns)
	if len(s.parts) == first {
		return string(w.rest), err
	}
	if err == nil {
		err = s.sendPart(ctx, w.rest)
	}
	return strings.Join(s.parts[first:], ","), fault.Wrap(err, "send parked event %s", quote.Cut(string(e.ID)))
}

// eventExpression returns the SQL that converts the column "event" to jsonb. That column holds a parked event's JSON. For a
// large event, it instead lists the session settings in which the parts of the JSON are stored.
func (s *Store) eventExpression() string {
	if len(s.parts) == 0 {
		return `event::jsonb`
	}
	return `(case when starts_with(event, '{') then event else (select string_agg(current_setting(part), '' order by place)
		from unnest(string_to_array(event, ',')) with ordinality as parts(part, place)) end)::jsonb`
}

func (s *Store) sendPart(ctx context.Context, part []byte) error {
	name := fmt.Sprintf("outbox_relay.part_%d", len(s.parts))
	s.parts = append(s.parts, name)
	_, err := s.conn.Exec(ctx, `select pg_catalog.set_config($1, $2, false) is null`, name, string(part))
	return err
}

// dropParts clears the session settings that hold the parts of large events, to free the server's memory. If that fails, the
// parts stay until they are overwritten or the connection ends.
func (s *Store) dropParts(ctx context.Context) {
	if len(s.parts) > 0 {
		_, _ = s.conn.Exec(ctx, `select pg_catalog.set_config(part, '', false) from unnest($1::text[]) as part`, s.parts)
		s.parts = nil
	}
}

// partWriter cuts UTF-8 text into parts, and passes each to its send function. It cuts only between characters, so that
// Postgres can convert each part to the database's encoding.
type partWriter struct {
	send func(part []byte) error
	// rest is the text that has not been sent yet.
	rest []byte
}

func (w *partWriter) Write(text []byte) (int, error) {
	for some := range slices.Chunk(text, partSize/2) {
		w.rest = append(w.rest, some...)
		if len(w.rest) < partSize+2*utf8.UTFMax {
			continue
		}
		end := partSize
		for !utf8.RuneStart(w.rest[end]) {
			end++
		}
		// Keep a combining mark with its letter: EUC_JIS_2004 can encode some marks only as such a pair.
		if r, size := utf8.DecodeRune(w.rest[end:]); unicode.IsMark(r) {
			end += size
		}
		if err := w.send(w.rest[:end]); err != nil {
			return 0, err
		}
		w.rest = append(w.rest[:0], w.rest[end:]...)
	}
	return len(text), nil
}
