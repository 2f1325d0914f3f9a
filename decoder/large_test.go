package decoder_test

import (
	"errors"
	"strings"
	"testing"

	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres/charset"
)

type source struct{ rest []byte }

func (s *source) Len() int                   { return len(s.rest) }
func (s *source) Peek(n int) ([]byte, error) { return s.rest[:n], nil }
func (s *source) Discard(n int) error {
	s.rest = s.rest[n:]
	return nil
}

func decoderInTransaction(t *testing.T, columns event.Columns) *decoder.Decoder {
	d := decoder.New(table, columns, event.Proof{})
	decode(t, d, relation(table, usual...), begin(100, 7))
	return d
}

// The limit counts the bytes that are published, not those that Postgres sends.
func TestDecodeLargeAgreesWithDecodeUpToItsLimit(t *testing.T) {
	const size = 120_000
	windows := event.Columns{Charset: charset.Of("WIN1252")}
	for name, c := range map[string]struct {
		columns event.Columns
		payload string
	}{
		"text":      {event.Columns{}, strings.Repeat("x", size)},
		"bytea":     {event.Columns{Payload: "bytea"}, `\x` + strings.Repeat("f0", size)},
		"converted": {windows, strings.Repeat("\x80", size/3)},
		"defective": {windows, strings.Repeat("\x81", size/4)},
	} {
		values := row("e1")
		values[5] = text(c.payload)
		message := insert(table, values...)
		want := decoderInTransaction(t, c.columns)
		d := decoderInTransaction(t, c.columns)
		decode(t, want, message, message)
		kind, err := d.DecodeLarge(&source{message}, size-1)
		if e := d.Event; err != nil || kind != decoder.Insert || string(e.ID) != "e1" || e.Payload != nil || e.LeftOut["payload"] != size || d.Defect == "" {
			t.Errorf("%s above the limit: %v, left out %v, defect %q", name, err, e.LeftOut, d.Defect)
		}
		_, err = d.DecodeLarge(&source{message}, size)
		if err != nil || fields(&d.Event) != fields(&want.Event) || d.Event.Position != want.Event.Position || d.Defect != want.Defect || d.Event.LeftOut != nil {
			t.Errorf("%s at the limit: %v, defect %q, %.100s", name, err, d.Defect, fields(&d.Event))
		}
	}
}

func TestDecodeLargeRefusesTruncatedInsert(t *testing.T) {
	message := insert(table, row("e1")...)
	for n := range len(message) {
		if _, err := decoderInTransaction(t, event.Columns{}).DecodeLarge(&source{message[:n]}, 0); !errors.Is(err, decoder.ErrMalformed) {
			t.Errorf("%d bytes: %v", n, err)
		}
	}
}
