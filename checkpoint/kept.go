package checkpoint

import (
	"bufio"
	"encoding/hex"
	"fmt"
	"io"
	"maps"

	"outbox-relay/internal/event"
)

// writeKeptEvent writes a parked event as a JSON object with one member per column, which Postgres can store as jsonb. It
// streams the values instead of copying them.
//
// A payload that is not jsonb, or that jsonb would refuse, is written as a string. Bytes that the database's encoding can't
// store are written in hex, like bytea. Values that are too large are omitted, and the member "left_out" has their sizes.
func writeKeptEvent(to io.Writer, e *event.Event, columns event.Columns) error {
	w := keptWriter{bufio.NewWriter(to)}
	w.printf(`{"commit_lsn":"%s","ordinal":%d`, e.Position.Commit, e.Position.Number())
	leftOut := map[string]int{}
	maps.Copy(leftOut, e.LeftOut)
	for _, field := range columns.Fields(e) {
		if value := *field.Value; len(value) > event.MaxKept {
			leftOut[field.Name] = len(value)
		} else if value != nil {
			w.writeName(",", field.Name)
			w.writeValue(field, columns)
		}
	}
	before := `,"left_out":{`
	for name, size := range leftOut {
		w.writeName(before, name)
		w.printf("%d", size)
		before = ","
	}
	if len(leftOut) > 0 {
		w.printf("}")
	}
	w.printf("}")
	return w.out.Flush()
}

// keptWriter writes a parked event as JSON. Its methods return no errors: the bufio.Writer remembers the first error, and Flush returns it.
type keptWriter struct{ out *bufio.Writer }

func (w keptWriter) printf(format string, args ...any) { _, _ = fmt.Fprintf(w.out, format, args...) }

func (w keptWriter) writeName(before, name string) {
	w.printf("%s", before)
	w.writeString([]byte(name))
	w.printf(":")
}

func (w keptWriter) writeValue(field event.Field, columns event.Columns) {
	isJSON := field.Usual == "headers" || field.Usual == "payload" && (columns.Payload == "" || columns.Payload == "jsonb")
	switch value := *field.Value; {
	case field.Usual == "payload" && columns.Bytea(), !columns.Charset.CanStore(value):
		w.printf(`"\\x`)
		_, _ = hex.NewEncoder(w.out).Write(value)
		w.printf(`"`)
	case isJSON && fitsJSONB(value, columns.Charset):
		_, _ = w.out.Write(value)
	default:
		w.writeString(value)
	}
}

// writeString writes text as a JSON string, and escapes only ASCII characters. It doesn't use encoding/json, which also escapes
// U+2028: jsonb refuses that escape in a database with the encoding SQL_ASCII.
func (w keptWriter) writeString(text []byte) {
	w.printf(`"`)
	for _, b := range text {
		if b < ' ' || b == '"' || b == '\\' {
			w.printf(`\u%04x`, b)
		} else {
			_ = w.out.WriteByte(b)
		}
	}
	w.printf(`"`)
}
