package sink

import (
	"testing"
	"time"
)

func TestAbsenceAddsUpRecentOutages(t *testing.T) {
	var a absence
	minute := func(n int) time.Time { return time.Unix(0, 0).Add(time.Duration(n) * time.Minute) }
	require := func(at, want int) {
		t.Helper()
		if got := a.measure(minute(at)); got != time.Duration(want)*time.Minute {
			t.Errorf("at minute %d, NATS has been away for %s, want %d minutes", at, got, want)
		}
	}
	a.begin(minute(0))
	a.begin(minute(20))
	require(30, 30)
	a.end(minute(60))
	a.begin(minute(65))
	a.end(minute(67))
	require(70, 62)
	require(78, 0)
	a.begin(minute(80))
	require(81, 1)
}
