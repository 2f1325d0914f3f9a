package startup

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/restore"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

const ours = "our origin"

var (
	fromSlot  = window.Message{Sequence: 1, ID: "slot", Origin: ours, Timeline: 2, Commit: 100}
	fromTable = window.Message{Sequence: 2, ID: "table", Origin: ours, Timeline: 2}
	undone    = window.Message{Sequence: 3, ID: "undone", Origin: ours, Timeline: 1, Commit: 200, Undone: true}
	stray     = window.Message{Sequence: 4, Stranger: "events.stray"}
	gone      = window.Message{Sequence: 5, Gone: true}
)

func unmatched(messages ...window.Message) window.Found { return window.Found{Unmatched: messages} }

func TestJudgeByRows(t *testing.T) {
	payload := window.DigestOf([]byte("sent"))
	version := rowversion.Digest{7}
	rows := map[string]window.Evidence{"same": {Payload: payload, Version: version}, "edited": {Payload: window.DigestOf([]byte("edited"))}}
	for name, c := range map[string]struct {
		message  window.Message
		want     rowVerdict
		isUndone bool
	}{
		"its row":              {window.Message{ID: "same", Payload: payload}, rowVerdict{sameAsRow, rowversion.Version{Digest: version}}, false},
		"an edited row":        {window.Message{ID: "edited", Payload: payload}, rowVerdict{kind: differsFromRow}, true},
		"no row":               {window.Message{ID: "deleted", Origin: ours}, rowVerdict{kind: withoutRow}, false},
		"another outbox":       {window.Message{ID: "deleted", Origin: "theirs"}, rowVerdict{kind: notOfThisDatabase}, true},
		"a row with a lost id": {window.Message{ID: "same", Payload: payload, Undone: true}, rowVerdict{kind: notOfThisDatabase}, true},
	} {
		messages := []window.Message{c.message}
		verdicts := judgeByRows(messages, rows, ours)
		if flagged := flagUndone(messages, verdicts); verdicts[0] != c.want || flagged[0].Undone != c.isUndone || messages[0] != c.message {
			t.Errorf("%s: the verdict is %+v, the result %+v, and the argument %+v", name, verdicts[0], flagged[0], messages[0])
		}
	}
}

func TestSelectRedeliverable(t *testing.T) {
	for name, c := range map[string]struct {
		messages                []window.Message
		hasFailedOver, hasBatch bool
		want                    []string
	}{
		"a crash":                 {[]window.Message{fromSlot, fromTable}, false, false, nil},
		"a failover":              {[]window.Message{fromSlot, fromTable, undone}, true, false, []string{"slot", "table"}},
		"a crash in a batch":      {[]window.Message{fromTable, undone}, false, true, nil},
		"events after that batch": {[]window.Message{fromSlot, fromTable}, false, true, []string{"slot", "table"}},
	} {
		if got := slices.Sorted(maps.Keys(selectRedeliverable(c.messages, c.hasFailedOver, c.hasBatch))); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestJudgeUnmatched(t *testing.T) {
	deleting := unmatchedFacts{isFromTable: true, deletesRows: true}
	for name, c := range map[string]struct {
		found    window.Found
		facts    unmatchedFacts
		messages int
		want     unmatchedCause
	}{
		"none":                           {window.Found{}, unmatchedFacts{}, 0, noUnmatched},
		"an event that the slot lacks":   {unmatched(fromSlot), unmatchedFacts{}, 1, otherPublisher},
		"that event next to a backfill":  {unmatched(fromSlot), unmatchedFacts{isFromTable: true}, 0, noUnmatched},
		"a failover":                     {unmatched(fromSlot, undone), unmatchedFacts{hasFailedOver: true}, 1, lostTransactions},
		"a failover, and a gone message": {window.Found{Lost: 1}, unmatchedFacts{hasFailedOver: true}, 0, lostTransactions},
		"a deleted row":                  {unmatched(fromTable), deleting, 1, deletedRows},
		"a row that should be there":     {unmatched(fromTable), unmatchedFacts{isFromTable: true}, 1, otherPublisher},
		"a message without an id":        {unmatched(fromTable, stray), deleting, 2, otherPublisher},
		"a gone message":                 {window.Found{Lost: 1}, deleting, 0, otherPublisher},
	} {
		if messages, cause := judgeUnmatched(c.found, c.facts); len(messages) != c.messages || cause != c.want {
			t.Errorf("%s: %d messages have cause %d, want %d and %d", name, len(messages), cause, c.messages, c.want)
		}
	}
}

func TestLineage(t *testing.T) {
	same := lineage{Database: restore.Database{Origin: ours, Timeline: 2, Checkpoint: record.Checkpoint{Timeline: 2, Phase: record.Streaming}}}
	for name, c := range map[string]struct {
		change                       func(*lineage)
		message                      window.Message
		isOther, isTwin, isPublisher bool
	}{
		"a commit that our slot lacks": {func(*lineage) {}, fromSlot, true, true, false},
		"after a restart":              {func(l *lineage) { l.HasRestarted = true }, fromSlot, false, true, false},
		"after a failover":             {func(l *lineage) { l.Timeline = 3 }, fromSlot, false, true, false},
		"with a new slot":              {func(l *lineage) { l.Checkpoint.Phase = record.Creating }, fromSlot, false, true, false},
		"with missed events":           {func(l *lineage) { l.hasMissed = true }, fromSlot, false, true, false},
		"another origin":               {func(l *lineage) { l.Origin = "new" }, fromTable, true, false, true},
		"a later timeline":             {func(l *lineage) { l.Timeline = 1 }, fromTable, false, false, true},
		"a stray message":              {func(*lineage) {}, stray, false, false, true},
	} {
		l := same
		c.change(&l)
		got := [3]bool{l.isFromOtherOutbox(c.message), l.isFromTwin(c.message), l.hasFoundPublisher(unmatched(c.message), tableset.Change{}, false)}
		if want := [3]bool{c.isOther, c.isTwin, c.isPublisher}; got != want {
			t.Errorf("%s: other outbox, twin and publisher are %v, want %v", name, got, want)
		}
	}
}

func TestConsumedMessageIsUndoneOrAnotherPublishers(t *testing.T) {
	for name, c := range map[string]struct {
		database    restore.Database
		isPublisher bool
	}{
		"Postgres ran all the time":       {restore.Database{}, true},
		"after a restart":                 {restore.Database{HasRestarted: true}, false},
		"after a restart, with strangers": {restore.Database{HasRestarted: true, ExpectsOthers: true}, true},
	} {
		l := lineage{Database: c.database}
		if got := l.hasFoundPublisher(window.Found{Lost: 1}, tableset.Change{}, true); got != c.isPublisher {
			t.Errorf("%s: another publisher is found: %t, want %t", name, got, c.isPublisher)
		}
	}
}

func TestSplitTail(t *testing.T) {
	others := window.Message{Sequence: 6, ID: "theirs", Other: "audit"}
	for name, c := range map[string]struct {
		checkpoint record.Checkpoint
		tail       []window.Message
		want       tailVerdict
	}{
		"all are there":           {crashed, []window.Message{fromSlot, fromTable}, tailVerdict{candidates: []window.Message{fromSlot, fromTable}, lastID: "table"}},
		"gone after a crash":      {crashed, []window.Message{fromSlot, gone}, tailVerdict{doubtful: 5}},
		"gone after a clean stop": {stopped, []window.Message{fromSlot, gone}, tailVerdict{candidates: []window.Message{fromSlot}}},
		"on another subject":      {crashed, []window.Message{others}, tailVerdict{lastID: "theirs"}},
	} {
		if got := splitTail(c.checkpoint, c.tail, c.tail[len(c.tail)-1].Sequence); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestWithoutSecondMarks(t *testing.T) {
	sent := rowversion.Digest{7}
	found := window.Found{Stored: map[int]uint64{0: 41, 1: 42, 2: 43}, Versions: map[int]rowversion.Digest{0: sent, 1: sent}}
	later := map[string]window.Message{"marked": {Sequence: 45, Version: sent}, "unmarked": {Sequence: 46, Version: sent}}
	got, gotLater := withoutSecondMarks(found, later, func(sequence uint64) bool { return sequence%2 == 1 })
	never := rowversion.DontMark.Digest
	if want := (map[int]rowversion.Digest{0: never, 1: sent, 2: never}); !maps.Equal(got.Versions, want) {
		t.Errorf("the events have the versions %v, want %v", got.Versions, want)
	}
	if gotLater["marked"].Version != never || gotLater["unmarked"].Version != sent {
		t.Errorf("the unmatched messages are %+v", gotLater)
	}
	if found.Versions[0] != sent || later["marked"].Version != sent {
		t.Error("the arguments were changed")
	}
}

func TestWithoutContent(t *testing.T) {
	whole := window.Evidence{Payload: window.DigestOf([]byte("x")), Created: "today", Origin: ours}
	ofSlot := whole
	ofSlot.Commit = 100
	for name, c := range map[string]struct {
		evidence      window.Evidence
		old           int
		mayBeRestored bool
		want          window.Evidence
	}{
		"an event of the slot":    {ofSlot, 1, true, window.Evidence{Commit: 100, Origin: ours}},
		"one that came later":     {ofSlot, 0, false, ofSlot},
		"a row":                   {whole, 1, false, window.Evidence{Origin: ours}},
		"a row, after a failover": {whole, 1, true, whole},
	} {
		if got := withoutContent(window.Events{Evidence: []window.Evidence{c.evidence}, Old: c.old}, c.mayBeRestored); got.Evidence[0] != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got.Evidence[0], c.want)
		}
	}
}

func TestCheckMatchAfterChange(t *testing.T) {
	ambiguous := &window.AmbiguousError{}
	events := tableset.Change{Events: true}
	ids := tableset.Change{IDs: true}
	for name, c := range map[string]struct {
		change     tableset.Change
		checkpoint record.Checkpoint
		batch      record.TableBatch
		found      window.Found
		err        error
		isRefused  bool
	}{
		"gone messages, and no change":  {checkpoint: crashed, err: ambiguous},
		"and other content":             {change: tableset.Change{Messages: true}, checkpoint: crashed, err: ambiguous},
		"and another marker":            {change: events, checkpoint: crashed, err: ambiguous, isRefused: true},
		"after a clean stop":            {change: events, checkpoint: stopped, err: ambiguous},
		"that are rows of a batch":      {change: events, checkpoint: crashed, batch: record.TableBatch{IDs: []string{"a"}}, err: ambiguous},
		"another marker, and all there": {change: events, checkpoint: crashed, found: window.Found{Proved: 2}},
		"a renamed id column":           {change: ids, checkpoint: crashed, found: window.Found{Proved: 2, Unmatched: []window.Message{stray}}},
		"other ids":                     {change: ids, checkpoint: crashed, found: unmatched(fromSlot), isRefused: true},
		"other ids after a clean stop":  {change: ids, checkpoint: stopped, found: unmatched(fromSlot)},
	} {
		for _, hasFailedOver := range []bool{false, true} {
			if err := checkMatchAfterChange(c.change, c.checkpoint, c.batch, hasFailedOver, c.found, c.err); (err != nil) != c.isRefused {
				t.Errorf("%s, failover %t: got %v", name, hasFailedOver, err)
			}
		}
	}
}

// If a gone message is wrongly counted as the next event, that event is never sent.
func TestMayGoneMessageBeForeign(t *testing.T) {
	crashed := record.Checkpoint{Bound: UnrecordedBound}
	otherMarker := tableset.Change{Events: true}
	for name, c := range map[string]struct {
		checkpoint record.Checkpoint
		stream     sink.Stream
		change     tableset.Change
		batch      record.TableBatch
		want       bool
	}{
		"only the relay publishes":            {checkpoint: crashed},
		"a foreign message was seen":          {checkpoint: record.Checkpoint{Foreign: true}, want: true},
		"others were seen on their subject":   {checkpoint: record.Checkpoint{Others: "mail"}, want: true},
		"the stream has a subject for others": {stream: sink.Stream{SharedSubject: "mail"}, want: true},
		"another marker after a crash":        {checkpoint: crashed, change: otherMarker, want: true},
		"another marker after a clean stop":   {change: otherMarker},
		"another marker during a batch":       {checkpoint: crashed, change: otherMarker, batch: record.TableBatch{IDs: []string{"a"}}},
	} {
		if got := mayGoneMessageBeForeign(c.checkpoint, c.stream, c.change, c.batch); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestLimitUnrecorded(t *testing.T) {
	for _, c := range []struct{ bound, rows, done, want int }{{100, 0, 0, 100}, {100, 5, 2, 3}, {100, 5, 5, 100}, {0, 5, 2, 0}} {
		if got := limitUnrecorded(record.Checkpoint{Bound: c.bound}, record.TableBatch{IDs: make([]string, c.rows), Done: c.done}); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestCountSlotMessages(t *testing.T) {
	for m, want := range map[*window.Message]int{&fromSlot: 1, &gone: 1, &fromTable: 0, &undone: 0, &stray: 0} {
		if got := countSlotMessages([]window.Message{*m}); got != want {
			t.Errorf("%+v counts as %d", m, got)
		}
	}
}

func TestFirstUseOfAStream(t *testing.T) {
	for name, c := range map[string]struct {
		checkpoint              record.Checkpoint
		found                   int
		hasPublished, takesOver bool
	}{
		"an empty stream":              {checkpoint: record.Checkpoint{Phase: record.Backfilling}},
		"a poller's stream":            {checkpoint: record.Checkpoint{Phase: record.Backfilling, Sequence: 9}, takesOver: true},
		"the same without a backfill":  {checkpoint: record.Checkpoint{Phase: record.Streaming, Sequence: 9}},
		"the backfill has begun":       {checkpoint: record.Checkpoint{Phase: record.Backfilling, Sequence: 9, Backfilled: 1}, hasPublished: true},
		"a backfill after a lost slot": {checkpoint: record.Checkpoint{Phase: record.Backfilling, Sequence: 9, MessageID: "a"}, hasPublished: true},
		"an event of the slot":         {checkpoint: record.Checkpoint{Position: event.Position{Commit: 8, Ordinal: 1}}, hasPublished: true},
		"an unrecorded event":          {found: 1, hasPublished: true},
	} {
		if got := hasPublished(c.checkpoint, window.Found{Proved: c.found}); got != c.hasPublished {
			t.Errorf("%s: hasPublished is %t", name, got)
		}
		if got := takesOverStream(c.checkpoint); got != c.takesOver {
			t.Errorf("%s: takesOverStream is %t", name, got)
		}
	}
}

// A consumer that is ahead goes unreported only if resent events get their old sequences.
func TestDescribeResending(t *testing.T) {
	for name, c := range map[string]struct {
		matched    matching
		plan       recovery.Plan
		hasChanged bool
		want       uint64
	}{
		"nothing shifts the events": {matched: matching{checkpoint: record.Checkpoint{Sequence: 10}}, want: 15},
		"foreign messages":          {matched: matching{checkpoint: record.Checkpoint{Foreign: true}}},
		"other subjects":            {matched: matching{checkpoint: record.Checkpoint{Others: "mail"}}},
		"an unmatched message":      {matched: matching{found: unmatched(stray)}},
		"late copies":               {plan: recovery.Plan{AwaitCopies: true}},
		"missed rows":               {plan: recovery.Plan{Missed: "the slot was advanced"}},
		"other settings":            {hasChanged: true},
	} {
		if got := describeResending(acquisition{plan: c.plan, earlier: window.InTransit{Events: 5}}, c.matched, c.hasChanged); got.MaxSequence != c.want {
			t.Errorf("%s: sequences are kept up to %d, want %d", name, got.MaxSequence, c.want)
		}
	}
}
