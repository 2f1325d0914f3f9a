package window

import (
	"errors"
	"testing"
	"time"
)

// An event that is skipped while the window is being repaired shifts the others, too: the window stays broken until
// nothing of an earlier session can land. Found by internal/test/simulation.
func TestPassedOverWhileRepairing(t *testing.T) {
	now := time.Unix(0, 0)
	w := New(Origin{Stream: Stream{Name: storyStream, Last: 9}, InTransit: InTransit{Events: 3, End: 100, Until: now.Add(TransitWait)}})
	w.Start(now)
	w.Break(Disconnected, errors.New("connection lost"))
	if left := w.Quiet(now, now); left > 0 {
		t.Fatalf("it waits %s although nothing was sent", left)
	}
	if !w.PassedOver(0, 50, now) {
		t.Fatal("an event that an earlier session may have sent is skipped, and shifts nothing")
	}
	w.SendAgain(Stream{Name: storyStream, Last: 9})
	if state, _ := w.State(); state != Broken {
		t.Error("the window is open")
	}
	if left := w.Quiet(now, now); left != TransitWait {
		t.Errorf("it waits %s", left)
	}
	w.Quiet(now.Add(TransitWait), now.Add(TransitWait))
	w.SendAgain(Stream{Name: storyStream, Last: 9})
	if state, _ := w.State(); state != Alone {
		t.Error("the window is still broken")
	}
}
