package header

import (
	"slices"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/event"
)

func TestHeadersOfAColumn(t *testing.T) {
	for _, c := range []struct{ kind, name, value, want string }{
		{"text", "h", "", "h="},
		{"text", "h", `\x41`, `h=\x41`},
		{"text", "h", "{\n  \"a\": 1\n}", `h={"a":1}`},
		{"text", "h", "two\nlines", "h=two\nlines"},
		{"boolean", "h", "t", "h=true"},
		{"jsonb", "h", `"text"`, "h=text"},
		{"jsonb", "h", "null", ""},
		{"bytea", "h", `\x41`, "h=A"},
		{"bytea", "h", `\x00ff`, `h=\x00ff`},
		{"timestamp without time zone", "h", "2026-01-02 03:04:05.6", "h=2026-01-02T02:04:05.6Z"},
		{"timestamp with time zone", "h", "2026-01-02 03:04:05+00", "h=2026-01-02T03:04:05Z"},
		{"jsonb", Members, `{"a": "x", "b": null, "c": [1, 2]}`, "a=x c=[1,2]"},
		{"bytea", Members, `\x7b2261223a0a317d`, "a=1"},
		{"jsonb", Members, "[1]", "column=[1]"},
		{"text", Members, "#1", "column=#1"},
		{"text", Members, "#Mon Jan 05\r\ntraceparent=00-1\r\ntracestate=a\\=b\\u00e9\r\n", "traceparent=00-1 tracestate=a=bé"},
		{"text", Members, "#Mon Jan 05\n", ""},
	} {
		columns := event.Columns{Extra: []string{"null", "column"}, Types: map[string]string{"column": c.kind}, Zone: time.FixedZone("", 3600),
			HeaderColumns: []event.HeaderColumn{{Column: "null", Name: "null"}, {Column: "column", Name: c.name}}}
		var headers []string
		err := Each(&columns, &event.Event{Extra: [][]byte{nil, []byte(c.value)}}, func(name string, value []byte) error {
			headers = append(headers, name+"="+string(value))
			return nil
		})
		if got := strings.Join(slices.Sorted(slices.Values(headers)), " "); got != c.want || err != nil {
			t.Errorf("%s %q gives %q and %v, want %q", c.kind, c.value, got, err, c.want)
		}
	}
}
