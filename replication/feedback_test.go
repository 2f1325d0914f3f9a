package replication

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"
)

// Among several synchronous standbys, Postgres passes over a position of 0, and so would release commits that another standby lacks.
func TestFeedbackThatCountsHoldsBackWriteAndApply(t *testing.T) {
	f := feedback{flushed: 100}
	var got [][3]uint64 // write, flush, apply
	for status := range slices.Chunk(f.compose(200, 300, 0, false, time.Now()), 39) {
		got = append(got, [3]uint64{binary.BigEndian.Uint64(status[6:]), binary.BigEndian.Uint64(status[14:]), binary.BigEndian.Uint64(status[22:])})
	}
	if want := [][3]uint64{{1, 200, 1}, {299, 0, 300}}; !slices.Equal(got, want) {
		t.Errorf("the positions are %v, want %v", got, want)
	}
}
