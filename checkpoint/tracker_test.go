package checkpoint_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/event"
)

func add(t *testing.T, tracker *checkpoint.Tracker, commit pglogrepl.LSN) uint64 {
	t.Helper()
	index, err := tracker.Add(t.Context(), event.Position{Commit: commit, Ordinal: 1}, 1, []byte("e"))
	if err != nil {
		t.Fatal(err)
	}
	return index
}

func seen(uint32) bool { return true }

// waiting runs f and returns where its result will be. The test fails if f does
// not block.
func waiting(t *testing.T, f func() error) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- f() }()
	synctest.Wait()
	select {
	case err := <-done:
		t.Fatalf("did not wait, and returned %v", err)
	default:
	}
	return done
}

// What is stored and not recorded is bounded: the event that would be one too
// many waits for a record, not for an outcome.
func TestAddWaitsAtTheBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := checkpoint.NewTracker(2, 0, 1)
		add(t, tracker, 10)
		add(t, tracker, 20)
		var third uint64
		done := waiting(t, func() (err error) {
			third, err = tracker.Add(t.Context(), event.Position{Commit: 30, Ordinal: 1}, 1, []byte("e"))
			return err
		})
		tracker.Stored(0, 1, true)
		synctest.Wait()
		if tracker.Len() != 2 {
			t.Fatalf("%d events, beyond the bound", tracker.Len())
		}
		tracker.Recorded(tracker.Batch(10, seen))
		if err := <-done; err != nil || third != 2 {
			t.Fatalf("index %d, error %v", third, err)
		}
	})
}

func TestWaitsEndWithTheirContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := errors.New("the session is over")
		ctx, cancel := context.WithCancelCause(t.Context())
		tracker := checkpoint.NewTracker(1, 0, 1)
		first := add(t, tracker, 10)
		adding := waiting(t, func() error {
			_, err := tracker.Add(ctx, event.Position{Commit: 20, Ordinal: 1}, 1, []byte("e"))
			return err
		})
		recording := waiting(t, func() error { return tracker.WaitRecorded(ctx, first) })
		cancel(cause)
		for _, done := range []<-chan error{adding, recording} {
			if err := <-done; !errors.Is(err, cause) {
				t.Errorf("got %v, want the cause", err)
			}
		}
		if tracker.Len() != 1 {
			t.Errorf("%d events: one was added all the same", tracker.Len())
		}
	})
}

func TestWaitRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := checkpoint.NewTracker(10, 0, 1)
		add(t, tracker, 10)
		second := add(t, tracker, 20)
		third := add(t, tracker, 30)
		done := waiting(t, func() error { return tracker.WaitRecorded(t.Context(), second) })
		later := waiting(t, func() error { return tracker.WaitRecorded(t.Context(), third) })
		tracker.Park(second, nil)
		tracker.Stored(0, 1, true)
		tracker.Recorded(tracker.Batch(1, seen))
		synctest.Wait()
		select {
		case err := <-done:
			t.Fatalf("the one before is recorded, and it returned %v", err)
		default:
		}
		tracker.Recorded(tracker.Batch(1, seen))
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if err := tracker.WaitRecorded(t.Context(), second); err != nil {
			t.Fatal(err)
		}
		tracker.Stored(third, 2, true)
		tracker.Recorded(tracker.Batch(math.MaxInt, seen))
		if err := <-later; err != nil {
			t.Fatal(err)
		}
	})
}

// Whoever waits for something to record is woken, once however much there is.
func TestReadyIsHeldUntilItIsReceived(t *testing.T) {
	tracker := checkpoint.NewTracker(10, 0, 1)
	first, second := add(t, tracker, 10), add(t, tracker, 20)
	tracker.Stored(second, 2, true)
	if len(tracker.Ready()) != 0 {
		t.Error("ready, and the first event has no outcome")
	}
	tracker.Skip(first)
	tracker.Recorded(tracker.Batch(1, seen)) // the second can be recorded, too
	if len(tracker.Ready()) != 1 {
		t.Error("not ready")
	}
}
