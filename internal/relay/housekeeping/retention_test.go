package housekeeping

import (
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

const day = 24 * time.Hour

// finishPasses runs retention until no table's pass is due, and returns the pause before the next one.
func (h *house) finishPasses() time.Duration {
	h.Helper()
	for {
		if pause := h.do("retention"); pause > 30*time.Second {
			return pause
		}
	}
}

func TestPauseAfterAPass(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const refuseOneRow = `create table refers (id text references events); insert into refers select min(id) from events`
	for name, c := range map[string]struct {
		retention        time.Duration
		expired, staying int
		sql              string
		want             time.Duration
	}{
		"an idle table":                {retention: 30 * day, staying: 1000, want: time.Hour},
		"a shorter retention":          {retention: time.Hour, staying: 1000, want: 6 * time.Minute},
		"most rows stay":               {retention: day, expired: 900, staying: 1000, want: time.Hour},
		"retention is behind":          {retention: day, expired: 1100, staying: 1000, want: time.Minute},
		"a small table":                {retention: day, staying: 300, want: time.Minute},
		"a row that can't be removed":  {retention: day, expired: 1, staying: 1000, sql: refuseOneRow, want: time.Minute},
		"ULIDs, which end a pass soon": {retention: day, sql: insertULIDs, want: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHouse(t, Config{Retention: c.retention})
			ids := h.insert(c.expired + c.staying)
			h.published("40 days", ids[:c.expired]...)
			h.published("1 s", ids[c.expired:]...)
			h.exec(c.sql)
			if pause := h.finishPasses(); pause != c.want {
				t.Errorf("the pause is %s, want %s", pause, c.want)
			}
			if isConnected := h.conn != nil; isConnected != (c.want == time.Minute) {
				t.Errorf("connected during the pause: %t", isConnected)
			}
		})
	}
}

const insertULIDs = `alter table events enable trigger on_events_create;
	insert into events (aggregate_type, event_type, payload) select 'order', 'created', '{}' from generate_series(1, 1000)`

func TestEachTableHasItsOwnPause(t *testing.T) {
	t.Parallel()
	h := newHouse(t, Config{Retention: day})
	h.keepAlso("busy")
	idle := h.insert(1000)
	h.published("1 s", idle...)
	if pause := h.finishPasses(); pause > time.Minute {
		t.Fatalf("the small table waits for %s", pause)
	}
	// This row shows whether the large table is read again.
	h.published("2 days", idle[0])
	for range 3 {
		h.exec(`insert into busy.events (id, aggregate_type, event_type, payload, status, created_at, published_at)
			select gen_random_uuid(), 'order', 'created', '{}', 'published', now(), now() - interval '2 days' from generate_series(1, 500)`)
		h.finishPasses()
		if left := h.count(`busy.events`); left != 0 {
			t.Errorf("the busy table keeps %d expired rows", left)
		}
	}
	if h.count(`events`) != len(idle) {
		t.Error("the large table was read again before its pause had ended")
	}
}
