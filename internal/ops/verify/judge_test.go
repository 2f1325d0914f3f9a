package verify

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
)

// findingCases begin with newHistory.
var findingCases = map[string]struct {
	stream   jetstream.StreamConfig
	deleted  []uint64       // The messages with these sequences are deleted.
	change   func(*history) // This may be nil.
	want     string         // This is the result of summarizeReport.
	findings int64
	repairs  string // A repair without options sends the rows with these ids.
}{
	"intact":               {},
	"deleted message":      {deleted: []uint64{3}, want: "missing 3", findings: 1, repairs: "3"},
	"deleted last message": {deleted: []uint64{5}, want: "missing 5", findings: 1, repairs: "5"},
	"rollup is only allowed": {stream: jetstream.StreamConfig{AllowRollup: true},
		deleted: []uint64{3}, want: "missing 3", findings: 1, repairs: "3"},
	"limit per subject isn't reached": {stream: jetstream.StreamConfig{MaxMsgsPerSubject: 100},
		deleted: []uint64{3}, want: "missing 3", findings: 1, repairs: "3"},
	"deleted row": {want: "without_row=1",
		change: func(h *history) { delete(h.rows, 2) }},
	"deleted row and message": {deleted: []uint64{2}, want: "gap at 2", findings: 1,
		change: func(h *history) { delete(h.rows, 2) }},
	"accepted gap": {deleted: []uint64{3}, want: "accepted=1",
		change: func(h *history) {
			h.record.Accepted = provenance.Moment{At: insertTime.Add(time.Second), XID: 739, Sequence: 5}
		}},
	"changed payload": {want: "different 2", findings: 1,
		change: func(h *history) { h.rows[2].payload = hashPayload([]byte("1")) }},
	"second copy": {want: "twice 4", findings: 1,
		change: func(h *history) { h.publish(4) }},
	"late message": {deleted: []uint64{3}, want: "gap at 3, overtaken 3", findings: 2,
		change: func(h *history) { h.publish(3) }},
	"other publisher": {want: "foreign x", findings: 1,
		change: func(h *history) { h.publish(6).Header = nats.Header{"Nats-Msg-Id": {"x"}} }},
	"marked row without a gap": {want: "missing 6", findings: 1,
		change: func(h *history) { h.addRow(6) }},
	"row that was inserted as done": {want: "before_relay=1",
		change: func(h *history) { h.addRow(6).finished = toMicros(insertTime) }},
	"row of an attached partition": {want: "uncertain=1",
		change: func(h *history) { h.addRow(6).flags = isAttached }},
	"gap without facts": {deleted: []uint64{2}, want: "missing 2", findings: 1, repairs: "2",
		change: func(h *history) {
			h.table = tableDuty{Table: provenance.Table{Began: provenance.Moment{At: relayStart.At}}}
		}},
}

func TestFindingsAndRepairs(t *testing.T) {
	for name, c := range findingCases {
		t.Run(name, func(t *testing.T) {
			h := newHistory(c.stream)
			h.deleteMessages(c.deleted...)
			if c.change != nil {
				c.change(h)
			}
			r := h.read(t)
			must(t, r.compare(t.Context()))
			report := r.result.Report
			if got := summarizeReport(report); got != c.want || report.Findings() != c.findings {
				t.Errorf("the report has %d findings and %q, want %d and %q", report.Findings(), got, c.findings, c.want)
			}
			ids, err := r.result.ListRepairs()
			must(t, err)
			if got := strings.Join(ids, " "); got != c.repairs {
				t.Errorf("a repair sends %q, want %q", got, c.repairs)
			}
		})
	}
}
