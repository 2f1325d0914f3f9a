package audit

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/sink/window"
)

func TestEventsWaitOnlyForTheBudget(t *testing.T) {
	take := func(d time.Duration, result error) inspection {
		return func(ctx context.Context) error { return cmp.Or(wait.For(ctx, d), result) }
	}
	for name, c := range map[string]struct {
		inspections []inspection
		wantWait    time.Duration
		wantErr     error
	}{
		"two run side by side":         {[]inspection{take(time.Second, nil), take(time.Second, nil)}, time.Second, nil},
		"one hangs":                    {[]inspection{take(0, nil), take(time.Hour, nil)}, 2 * time.Second, nil},
		"one finds a replaced message": {[]inspection{take(time.Hour, nil), take(time.Second, window.ErrForgotten)}, time.Second, window.ErrForgotten},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			err := runAuditor(t, Config{}).awaitInspections(t.Context(), began.Add(2*time.Second), c.inspections...)
			if waited := time.Since(began); waited != c.wantWait || !errors.Is(err, c.wantErr) {
				t.Errorf("%s: events wait for %s, and the error is %v", name, waited, err)
			}
		})
	}
}

func TestUnansweredRequestIsNotRepeatedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var requests unansweredRequests
		read := requestKind{stream: "EVENTS"}
		must(t, requests.begin(read))
		requests.noteAnswered(read)
		must(t, requests.begin(read))
		must(t, requests.begin(requestKind{stream: "EVENTS", listsConsumers: true}))
		time.Sleep(silencePause - time.Second)
		if err := requests.begin(read); !errors.Is(err, errPaused) {
			t.Errorf("the repetition gets %v", err)
		}
		time.Sleep(time.Second)
		must(t, requests.begin(read))
	})
}
