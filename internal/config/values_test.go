package config

import (
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

func TestTable(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("a", 63)
	for _, test := range []struct {
		in     string
		want   outbox.Table
		string string
	}{
		{"events", outbox.Table{Schema: "public", Name: "events"}, "public.events"},
		{"Shop.Events", outbox.Table{Schema: "shop", Name: "events"}, "shop.events"},
		{`"Shop".events`, outbox.Table{Schema: "Shop", Name: "events"}, `"Shop".events`},
		{`"a.b"."c""d"`, outbox.Table{Schema: "a.b", Name: `c"d`}, `"a.b"."c""d"`},
		{"_x.e$1", outbox.Table{Schema: "_x", Name: "e$1"}, "_x.e$1"},
		{"Ä.É", outbox.Table{Schema: "Ä", Name: "É"}, `"Ä"."É"`},
		{long + "." + long, outbox.Table{Schema: long, Name: long}, long + "." + long},
	} {
		got, err := parseTable(test.in)
		if name := postgres.Name(got.Schema, got.Name); err != nil || !reflect.DeepEqual(got, test.want) || name != test.string {
			t.Errorf("%s: got %+v, %s, %v", test.in, got, name, err)
		}
	}
	for _, in := range []string{
		"a.b.c", "a.", ".a", ".", "a b", "a;b", "1a", "$a", `"a`, `"a"b`, `""`, `a."`, "a-b", "a'b", `a"b"`, "\xff",
		long + "a", `"` + long + `ü"`,
	} {
		if got, err := parseTable(in); err == nil {
			t.Errorf("%q: got %+v, want a fault", in, got)
		}
	}
}

// Several tables have commas between them, and all but the first can have wildcards.
func TestTables(t *testing.T) {
	t.Parallel()
	for in, want := range map[string][]outbox.Pattern{
		"events":                          nil,
		`"a,b".events`:                    nil,
		"events, billing.events":          {{Schema: "billing", Name: "events"}},
		"a.b,tenant_*.events,*.e%":        nil, // % begins no name
		"a.b,tenant_*.events":             {{Schema: `tenant\_%`, Name: "events"}},
		`a.b,"x*,%\".events , Shop*."E*"`: {{Schema: `x*,\%\\`, Name: "events"}, {Schema: "shop%", Name: "E*"}},
	} {
		got, err := parseTables(in)
		if fails := strings.Contains(in, "e%"); (err != nil) != fails || !fails && !reflect.DeepEqual(got.More, want) {
			t.Errorf("%s: got %+v, %v", in, got.More, err)
		}
	}
	for _, in := range []string{"", ",", ",a", "*.events", "a,b.c.d", "a,b*c d"} {
		if got, err := parseTables(in); err == nil {
			t.Errorf("%q: got %+v, want a fault", in, got)
		}
	}
}

func TestSubject(t *testing.T) {
	t.Parallel()
	s, err := parseSubject("shop-1.{b}.x_Y.{a}")
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "tokens", s, subject{{Literal: "shop-1"}, {Column: "b"}, {Literal: "x_Y"}, {Column: "a"}})
	equal(t, "string", s.String(), "shop-1.{b}.x_Y.{a}")
	equal(t, "wildcard", s.wildcard(), "shop-1.*.x_Y.*")
	equal(t, "columns", s.extra(event.Columns{}), []string{"b", "a"})

	s, err = parseSubject("events.{a}.{b>}")
	equal(t, "error", err, nil)
	equal(t, "string", s.String(), "events.{a}.{b>}")
	equal(t, "wildcard", s.wildcard(), "events.*.>")

	for in, want := range map[string]string{
		"a.{b>}.c":                            "nothing can follow",
		"a.{b}.{b>}":                          "token 3 repeats a column",
		"a.{>}":                               "token 2 is not {column}",
		"":                                    "token 1 is empty",
		"a..b":                                "token 2 is empty",
		"a.":                                  "token 2 is empty",
		"{a}":                                 "first token is a column",
		"a.*":                                 "wildcard",
		"a.>":                                 "wildcard",
		"a.{b":                                "token 2 is not {column}",
		"a.{}":                                "token 2 is not {column}",
		"a.{b}c":                              "token 2 is not {column}",
		"a.{b}{c}":                            "token 2 is not {column}",
		"a.c{b}":                              "token 2 is neither",
		"a.b c":                               "token 2 is neither",
		"$JS.x":                               "token 1 is neither",
		"a.é":                                 "token 2 is neither",
		"a.{b c}":                             "token 2 is not {column}",
		"a.{b:c}":                             "token 2 is not {column}",
		"a.{é}":                               "token 2 is not {column}",
		"a.{b}.c.{b}":                         "token 4 repeats a column",
		"a.{Position}":                        "Outbox-Position",
		"a.{" + strings.Repeat("c", 64) + "}": "token 2 is not {column}",
	} {
		if got, err := parseSubject(in); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, %v, want %q", in, got, err, want)
		}
	}
}

func TestDuration(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]time.Duration{"0": 0, "90s": 90 * time.Second, "1h30m": 90 * time.Minute, "7d": 168 * time.Hour, "1d12h": 36 * time.Hour, "0d": 0} {
		if got, err := ParseDuration(in); err != nil || got != want {
			t.Errorf("%q: got %s, %v, want %s", in, got, err, want)
		}
	}
	for _, in := range []string{"", "7", "d", "-7d", "-1s", "1d-1h", "99999999d"} {
		if got, err := ParseDuration(in); err == nil {
			t.Errorf("%q: got %s, want a fault", in, got)
		}
	}
}

func TestSize(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "512B": 512, "1KB": 1000, "1KiB": 1024, "64MiB": 64 << 20, "64 mib": 64 << 20,
		"1GB": 1e9, "2GiB": 2 << 30, "1TB": 1e12, "1TiB": 1 << 40, "9223372036854775807": math.MaxInt64,
		"64Mi": 64 << 20, "010MiB": 10 << 20, "1.5GiB": 3 << 29, "1.5\u00a0GiB": 3 << 29, "0.5 gb": 5e8, "1.1KiB": 1126, "4.35GB": 435e7,
		"1,610,612,736 bytes": 3 << 29, "0.0GiB": 0, "7.5EiB": 15 << 59,
	} {
		if got, err := parseSize(in); err != nil || got != want {
			t.Errorf("%q: got %d, %v, want %d", in, got, err, want)
		}
	}
	for words, inputs := range map[string][]string{
		"without a comma or sign": {"", "B", "MiB", "-1", "+1", "1e6", "1 2B", "0x10", "1,5GiB", "1,500MB", "1.2.3MB", ".GiB", "1,5"},
		"write 1MiB or 1MB":       {"1M", "1 m"},
		"write 1.5GiB or 1.5GB":   {"1.5G"},
		"a whole number of bytes": {"0.5", "1.5B", "1.5 bytes", "1.000"},
		"less than a byte":        {"0.0001KiB"},
		"less than 8EiB":          {"9223372036854775808", "8388608TiB", "8.0 EiB", "99999999999999999999999.5GiB"},
	} {
		for _, in := range inputs {
			if got, err := parseSize(in); err == nil || !strings.Contains(err.Error(), words) {
				t.Errorf("%q: got %d, %v, want a fault with %q", in, got, err, words)
			}
		}
	}
}

func TestPrintedSizesAreAccepted(t *testing.T) {
	t.Parallel()
	for size := int64(0); size < 1<<62; size += size/100 + 1 {
		printed := figure.Size(size)
		if got, err := parseSize(printed); err != nil || math.Abs(float64(got-size)) > float64(size)/20 {
			t.Fatalf("%d is printed as %q, and read as %d, %v", size, printed, got, err)
		}
	}
}

func TestHTTPAddr(t *testing.T) {
	t.Parallel()
	for _, in := range []string{":8080", "127.0.0.1:0", "[::1]:8080", "host:65535"} {
		if _, err := parseHTTPAddr(in); err != nil {
			t.Errorf("%q: %v", in, err)
		}
	}
	for _, in := range []string{"host", "host:", "host:http", "host:65536", "::1:80", "http://host:80", "host:-1"} {
		if _, err := parseHTTPAddr(in); err == nil {
			t.Errorf("%q: want a fault", in)
		}
	}
}

func TestHTTPToken(t *testing.T) {
	t.Parallel()
	for _, in := range []string{"0123456789abcdef", "a.b-c_d~e+f/g=h1"} {
		if err := checkHTTPToken(in); err != nil {
			t.Errorf("%q: %v", in, err)
		}
	}
	for _, in := range []string{"0123456789abcde", "0123456789 abcdef", "0123456789abcdé0", "0123456789abcdef\r\nX: y"} {
		if err := checkHTTPToken(in); err == nil || strings.Contains(err.Error(), in) {
			t.Errorf("%q: got %v, want a fault that does not show it", in, err)
		}
	}
}

func TestStreamName(t *testing.T) {
	t.Parallel()
	for _, in := range []string{"EVENTS", "a-b_c$", "Ünïcode"} {
		if _, err := parseStream(in); err != nil {
			t.Errorf("%q: %v", in, err)
		}
	}
	for _, in := range []string{"a.b", "a*", ">", "a/b", `a\b`, "a b", "a\tb", "a\u00a0b", "a\u200bb", "a\x7f"} {
		if _, err := parseStream(in); err == nil {
			t.Errorf("%q: want a fault", in)
		}
	}
}

func TestSourceExpand(t *testing.T) {
	t.Parallel()
	equal(t, "plain", endpoints.Source{Template: "/{database}/{slot}"}.Expand(provenance.NewSourceNames("shop", "outbox_relay")), "/shop/outbox_relay")
	equal(t, "escaped", endpoints.Source{Template: "urn:{database}"}.Expand(provenance.NewSourceNames("a b/{slot}", "s")), "urn:a%20b%2F%7Bslot%7D")
}
