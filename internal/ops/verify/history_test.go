package verify

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/outbox"
	"outbox-relay/sink/streamview"
)

// In every history, the relay starts, the application inserts its rows, and verify runs, in this order.
var (
	relayStart  = provenance.Moment{At: time.Date(2026, 1, 2, 3, 4, 5, 592649000, time.UTC), XID: 729}
	insertTime  = relayStart.At.Add(time.Second)
	verifyStart = provenance.Moment{At: relayStart.At.Add(time.Minute), XID: 740}
)

const ownOrigin = "e0ba8bef"

// history holds the data that a run reads from the servers. Its values are modelled on a real run with the built-in table.
type history struct {
	rows     map[int]*entry // The key is the row's id.
	messages []*streamview.Message
	info     jetstream.StreamInfo
	table    tableDuty
	record   provenance.Record
}

// newHistory returns the rows 1 to 5 of one transaction. They are published, and their ids are also their sequences.
func newHistory(config jetstream.StreamConfig) *history {
	h := &history{
		rows:  map[int]*entry{},
		info:  jetstream.StreamInfo{Config: config, State: jetstream.StreamState{FirstSeq: 1}, TimeStamp: verifyStart.At},
		table: tableDuty{Table: provenance.Table{Began: relayStart, Since: relayStart}, hasFacts: true},
	}
	for id := 1; id <= 5; id++ {
		h.addRow(id)
		h.publish(id)
	}
	return h
}

func payloadOf(id int) []byte { return fmt.Appendf(nil, `{"n": %d}`, id) }

// addRow adds a row that is marked as published.
func (h *history) addRow(id int) *entry {
	h.rows[id] = &entry{id: strconv.Itoa(id), kind: publishedRow, payload: hashPayload(payloadOf(id)), order: -3,
		created: toMicros(insertTime), finished: toMicros(insertTime.Add(50 * time.Millisecond))}
	return h.rows[id]
}

// publish appends the relay's message for a row to the stream.
func (h *history) publish(id int) *streamview.Message {
	h.info.State.LastSeq++
	sequence := h.info.State.LastSeq
	m := &streamview.Message{Sequence: sequence, Stored: insertTime.Add(time.Duration(sequence) * time.Millisecond),
		Subject: "events.order.created", Payload: payloadOf(id), Header: nats.Header{
			"Nats-Msg-Id":      {strconv.Itoa(id)},
			"Outbox-Origin-Id": {ownOrigin},
			"Outbox-Position":  {"1/0/1991E00/" + strconv.Itoa(id)},
			"ce-time":          {insertTime.Format(time.RFC3339Nano)},
		}}
	h.messages = append(h.messages, m)
	return m
}

// deleteMessages removes messages from the middle or the end of the stream.
func (h *history) deleteMessages(sequences ...uint64) {
	h.messages = slices.DeleteFunc(h.messages, func(m *streamview.Message) bool { return slices.Contains(sequences, m.Sequence) })
}

// read returns a run that has read the history. It has no connections, so it can't compare pending rows or a stream with removals.
func (h *history) read(t *testing.T) *run {
	check := &Check{Stream: &streamview.Stream{}, Table: outbox.Table{Schema: "public", Name: "events"}, Repairs: true}
	entries := startSorter(t.Context())
	t.Cleanup(entries.close)
	r := &run{Check: check, before: h.info, after: h.info, rows: rowReader{Check: check, entries: entries}}
	r.result = &Result{Facts: &h.record, Began: verifyStart, CaughtUp: true, absent: startSorter(t.Context()), promoted: map[string]bool{}}
	t.Cleanup(r.result.Close)
	r.messages = messageReader{Check: check, entries: entries, origin: ownOrigin, started: relayStart.At, next: 1,
		gaps: &gaps{counted: h.record.AcceptedSequence()},
		duty: &duty{tables: map[string]*tableDuty{"": &h.table}, accepted: h.record.Accepted, baseXID: uint32(verifyStart.XID)}}
	r.noteStreamInfo()
	for _, row := range h.rows {
		must(t, entries.add(*row, 0))
	}
	for _, m := range h.messages {
		must(t, r.messages.visit(m))
	}
	r.messages.skipTo(h.info.State.LastSeq + 1)
	must(t, r.messages.flush())
	return r
}

// summarizeReport returns the ids of the findings, the sequences of the gaps and the counts of the doubts, in alphabetical order.
func summarizeReport(r Report) string {
	var parts []string
	findings := map[string]Finding{"missing": r.Missing, "twice": r.Twice, "different": r.Different, "overtaken": r.OutOfOrder,
		"stuck": r.Stuck, "foreign": r.Foreign}
	for name, finding := range findings {
		for _, e := range finding.Events {
			parts = append(parts, name+" "+e.ID)
		}
	}
	for _, e := range r.Gaps.Events {
		parts = append(parts, fmt.Sprintf("gap at %d", e.Sequence))
	}
	for doubt, count := range r.NotJudged {
		if count != 0 {
			parts = append(parts, fmt.Sprintf("%s=%d", doubt, count))
		}
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
