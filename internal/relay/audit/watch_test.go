package audit

import (
	"testing"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

// The stream has lost the sequences 11 to 13, which a consumer has received. The last checkpoint was at sequence 12, with an event
// that committed at LSN 200. WAL then ended at 400.
func TestVerdictOnARefill(t *testing.T) {
	earlier := provenance.Sending{RecordedSequence: 12, RecordedPosition: event.Position{Commit: 200, Ordinal: 1}, End: 400}
	type commits []pglogrepl.LSN
	for name, c := range map[string]struct {
		// stored has the commit of each event that the session stores, from sequence 11 on.
		stored           commits
		omitted, handled pglogrepl.LSN
		storedEarlier    uint64
		resendsNothing   bool
		want             watchVerdict
	}{
		"the same events":                    {stored: commits{100, 200, 300}, want: resentExactly},
		"the same events, and a new one":     {stored: commits{100, 200, 300, 500}, handled: 500, want: resentExactly},
		"one is still to come":               {stored: commits{100, 200}, handled: 399, want: noVerdict},
		"the events run out":                 {stored: commits{100, 200}, handled: 400, want: resentDifferently},
		"a later event moves up":             {stored: commits{100, 300}, want: resentDifferently},
		"a new event gets the last sequence": {stored: commits{100, 200, 400}, want: resentDifferently},
		"an unrecorded event is left out":    {stored: commits{100, 200}, omitted: 300, want: resentDifferently},
		"a recorded event is left out":       {stored: commits{100}, omitted: 200, want: noVerdict},
		"an event is left out afterwards":    {stored: commits{100, 200, 300}, omitted: 300, want: resentExactly},
		"a crash came before the verdict":    {storedEarlier: 3, want: resentDifferently},
		"the session keeps no sequences":     {stored: commits{100, 200, 300}, resendsNothing: true, want: resentDifferently},
	} {
		config := Config{Checkpoint: record.Checkpoint{Sequence: 10 + c.storedEarlier, MessageID: "e"},
			Facts:   provenance.Facts{ConsumerWatch: &provenance.ConsumerWatch{Until: 13, Earlier: earlier, Consumers: []provenance.ConsumerAhead{{Last: 13}}}},
			Handled: func() pglogrepl.LSN { return c.handled }}
		if !c.resendsNothing {
			config.Resending = Resending{MaxSequence: 100, Earlier: earlier}
		}
		a := New(config)
		for i, commit := range c.stored {
			a.NoteStored(window.Stored{Sequence: 11 + uint64(i), Event: &event.Event{Position: event.Position{Commit: commit, Ordinal: 1}}})
		}
		if c.omitted != 0 {
			a.NoteOmitted(c.omitted)
		}
		if got, consumers := a.takeVerdict(); got != c.want || got == resentDifferently && len(consumers) != 1 {
			t.Errorf("%s: the verdict is %d for %d consumers, want %d", name, got, len(consumers), c.want)
		}
		if again, _ := a.takeVerdict(); again != noVerdict {
			t.Errorf("%s: there is a second verdict", name)
		}
	}
}
