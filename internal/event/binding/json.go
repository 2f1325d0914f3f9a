package binding

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres/pgtime"
)

// verbatimTypes are the types whose text is JSON, except for values such as NaN.
var verbatimTypes = []string{"json", "jsonb", "smallint", "integer", "bigint", "numeric", "real", "double precision"}

// appendObject appends a JSON object with the members in their order. Its bytes are evidence after a crash, so no
// release may change them.
func appendObject(dst []byte, members []event.Field, c *event.Columns) []byte {
	dst = appendConstants(append(dst, '{'), c.PayloadConstants, 0)
	for i, member := range members {
		dst = appendName(dst, cmp.Or(c.PayloadNames[member.Name], member.Name))
		dst = appendValue(dst, *member.Value, c.Types[member.Name], c.Zone)
		dst = appendConstants(append(dst, ','), c.PayloadConstants, i+1)
	}
	dst[len(dst)-1] = '}' // in place of the last comma
	return dst
}

// appendConstants appends the constants that come after so many columns, each with a comma.
func appendConstants(dst []byte, constants []event.Constant, after int) []byte {
	for _, constant := range constants {
		if constant.After != after {
			continue
		}
		dst = appendName(dst, constant.Name)
		if constant.IsNumber {
			dst = append(dst, constant.Value...)
		} else {
			dst = appendString(dst, constant.Value)
		}
		dst = append(dst, ',')
	}
	return dst
}

func appendName(dst []byte, name string) []byte { return append(appendString(dst, []byte(name)), ':') }

// appendValue appends valid JSON even if the column had another type when the row was inserted.
func appendValue(dst, text []byte, kind string, zone *time.Location) []byte {
	switch {
	case text == nil:
		return append(dst, "null"...)
	case kind == "boolean" && (string(text) == "t" || string(text) == "f"):
		return strconv.AppendBool(dst, text[0] == 't')
	case slices.Contains(verbatimTypes, kind) && json.Valid(text):
		return append(dst, text...)
	case strings.HasPrefix(kind, "timestamp "):
		if at := pgtime.AppendRFC3339(nil, pgtime.ToUTC(text, zone)); at != nil {
			text = at
		}
	}
	return appendString(dst, text)
}

func appendString(dst, text []byte) []byte {
	dst = append(dst, '"')
	for _, c := range text {
		switch {
		case c == '"', c == '\\':
			dst = append(dst, '\\', c)
		case c < ' ':
			dst = fmt.Appendf(dst, `\u%04x`, c)
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}
