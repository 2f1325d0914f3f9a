package verify

import (
	"testing"
	"time"
)

// A lock or a crash delays the marks of rows whose messages were purged meanwhile. Without creation times, only those marks date the rows.
func TestLateMarksBesideAPurge(t *testing.T) {
	at := func(seconds time.Duration) int64 { return toMicros(insertTime.Add(seconds * time.Second)) }
	h := &horizon{retained: at(1), expired: always, now: at(60), oldest: never, edge: always}
	h.noteMatch(entry{kind: publishedRow, finished: at(3), order: -2}, entry{kind: message, finished: at(0)})
	if !h.mayBeRemoved(entry{kind: publishedRow, finished: at(3), order: -2}) {
		t.Error("a row that was marked together with that of the stream's first message counts as missing")
	}
	if h.mayBeRemoved(entry{kind: publishedRow, finished: at(4), order: -1}) {
		t.Error("the purge excuses a row that was marked later")
	}
	if h.mayBeRemoved(entry{kind: publishedRow, created: at(2), finished: at(3), order: -2}) {
		t.Error("the purge excuses a row that was created after it")
	}
}
