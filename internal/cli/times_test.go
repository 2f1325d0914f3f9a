package cli

import (
	"strings"
	"testing"
	"time"
)

func TestTimesAsPeopleTypeThem(t *testing.T) {
	now := time.Date(2026, 11, 24, 12, 0, 0, 0, time.UTC)
	tokyo, err := time.LoadLocation("Asia/Tokyo")
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]string{
		"2026-11-24T15:30:00.5+01:00":    "2026-11-24T14:30:00.5Z",
		"2026-11-24T15:30:00Z":           "2026-11-24T15:30:00Z",
		" 2026-11-24 15:30:00.123456+00": "2026-11-24T15:30:00.123456Z",
		"2026-11-24 15:30:00+05:30":      "2026-11-24T10:00:00Z",
		"2026-11-24 15:30:00-08":         "2026-11-24T23:30:00Z",
		"2026-11-24 15:30:00.000 +0100":  "2026-11-24T14:30:00Z",
		"2026-11-24 15:30:00 UTC":        "2026-11-24T15:30:00Z",
		"2026-11-24 15:30:00.25":         "2026-11-24T06:30:00.25Z Asia/Tokyo",
		"2026-11-24T15:30":               "2026-11-24T06:30:00Z Asia/Tokyo",
		"2026-11-24":                     "2026-11-24T00:00:00Z UTC",
		"1h":                             "2026-11-24T11:00:00Z clock",
		"2 days ago":                     "2026-11-22T12:00:00Z clock",
		"0":                              "",
		"":                               "",
		"11/12/2026":                     "",
		"2026-11-24 15:30:00 CST":        "",
	} {
		got, assumed, err := parseTime(text, now, tokyo)
		instant, note, _ := strings.Cut(want, " ")
		if (err != nil) != (want == "") || err == nil && got.UTC().Format(time.RFC3339Nano) != instant || !strings.Contains(assumed, note) || (assumed == "") != (note == "") {
			t.Errorf("%q is %s (%s), %v; want %s", text, got, assumed, err, want)
		}
	}
}
