package startup

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/endpoints"
)

// decodedMessage is a message of the slot, as a lookahead gets it.
type decodedMessage struct {
	kind    decoder.Kind
	decoder decoder.Decoder
}

// insertAt returns an insert whose commit time, in seconds, equals its commit LSN.
func insertAt(commit pglogrepl.LSN, id, status string) decodedMessage {
	e := event.Event{ID: []byte(id), Status: []byte(status), Position: event.Position{Commit: commit, Ordinal: 1}, Commit: time.Unix(int64(commit), 0)}
	return decodedMessage{decoder.Insert, decoder.Decoder{Event: e}}
}

func requestAt(commit pglogrepl.LSN, id, run string) decodedMessage {
	m := insertAt(commit, "", "")
	m.kind = decoder.Request
	m.decoder.Request = event.Request{IDs: []string{id}, Attempts: []int{2}, Run: run}
	return m
}

func TestCollectCandidates(t *testing.T) {
	slot := []decodedMessage{requestAt(50, "x", ""), insertAt(100, "recorded", "pending"), insertAt(200, "a", "pending"),
		insertAt(250, "no event", "published"), insertAt(300, "b", "pending"), insertAt(400, "c", "pending"),
		requestAt(500, "x", ""), insertAt(600, "after a request", "pending")}
	for name, c := range map[string]struct {
		collector collector
		// lastInStream is the id with which all messages have their events.
		lastInStream string
		want         string
		// wantOld is how many of the events an earlier session can have sent.
		wantOld int
	}{
		"up to a request":     {collector{limit: 9}, "", "abc", 3},
		"up to the limit":     {collector{limit: 2}, "", "ab", 2},
		"until all are found": {collector{limit: 9}, "a", "a", 1},
		"after a failover":    {collector{limit: 9, left: 300}, "", "abc", 1},
		"after a restart":     {collector{limit: 9, since: time.Unix(400, 0)}, "", "abc", 2},
	} {
		c.collector.after = event.Position{Commit: 100, Ordinal: 1}
		c.collector.enough = func(id string) bool { return id == c.lastInStream }
		for _, m := range slot {
			if c.collector.addEvent(m.kind, &m.decoder) != nil {
				break
			}
		}
		if got := c.collector.events; strings.Join(got.IDs, "") != c.want || got.Old != c.wantOld || len(got.Evidence) != len(got.IDs) {
			t.Errorf("%s: the candidates are %q, of which %d are old", name, got.IDs, got.Old)
		}
	}
}

// A backfill leaves out these rows, so one too many is lost, and one too few is repeated.
func TestRowsThatTheSlotDelivers(t *testing.T) {
	emitted := insertAt(600, "emitted", "pending")
	emitted.decoder.Event.Emitted = true
	rows := slotRows{after: event.Position{Commit: 100, Ordinal: 1}, known: map[string]bool{}, retried: map[string]int{}}
	for _, m := range []decodedMessage{requestAt(50, "retried before", ""), insertAt(100, "recorded", "pending"), insertAt(200, "new", "pending"),
		insertAt(300, "no event", "failed"), requestAt(400, "retried", ""), requestAt(500, "replayed", "run"), emitted} {
		if err := rows.addRow(m.kind, &m.decoder); err != nil {
			t.Fatal(err)
		}
	}
	if !maps.Equal(rows.known, map[string]bool{"new": true}) || !maps.Equal(rows.retried, map[string]int{"retried": 2}) {
		t.Errorf("the slot delivers %v, and retries %v", rows.known, rows.retried)
	}
}

func TestLookaheadReadsUpToItsEnd(t *testing.T) {
	for lsn, want := range map[pglogrepl.LSN]error{99: nil, 100: errEnough} {
		l := lookahead{end: 100, decoder: &decoder.Decoder{End: lsn}, visit: func(decoder.Kind, *decoder.Decoder) error { return nil }}
		for _, err := range []error{l.handleDecoded(decoder.Commit, nil), l.Keepalive(lsn, false)} {
			if !errors.Is(err, want) {
				t.Errorf("at %d: got %v, want %v", lsn, err, want)
			}
		}
	}
}

func TestMayHaveSentPast(t *testing.T) {
	for name, c := range map[string]struct {
		commit                           pglogrepl.LSN
		inTransaction, lacksEvents, want bool
	}{
		"all messages have their events":      {commit: 200, inTransaction: true},
		"some messages lack events":           {commit: 200, inTransaction: true, lacksEvents: true, want: true},
		"the transaction was skipped before":  {commit: 100, inTransaction: true, lacksEvents: true},
		"the failing transaction isn't known": {commit: 100, lacksEvents: true, want: true},
	} {
		place := endpoints.SlotPlace{Position: event.Position{Commit: c.commit}, InTransaction: c.inTransaction}
		if got := mayHaveSentPast(place, record.Checkpoint{Confirmed: 200}, &lookahead{lacksEvents: func() bool { return c.lacksEvents }}); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
