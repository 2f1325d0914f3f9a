package chaos

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
)

// Row x is inserted after the events of a flawless history. Times are in milliseconds, and writes at the same time are one transaction.
func TestCheckEditedRows(t *testing.T) {
	const never = int(farSchedule / time.Millisecond)
	write := func(ms int, state, payload string) version {
		return version{ID: "x", State: state, Payload: payload, Written: at(ms), end: pglogrepl.LSN(1000 + ms)}
	}
	schedule := func(ms, due int) version {
		v := write(ms, "pending", "a")
		v.Due = at(due)
		return v
	}
	sent := func(ms int, payload string) message {
		return message{id: "x", body: digestOf([]byte(payload)), stored: at(ms), position: "1/0/442/1"}
	}
	swept := func(ms int, payload string) message {
		m := sent(ms, payload)
		m.id = fmt.Sprint("x:sweep-", ms)
		return m
	}
	inserted := write(100, "pending", "a")
	for _, test := range []struct {
		name     string
		versions []version
		messages []message
		row      string // its state at the end
		want     findings
	}{
		{"filled in", []version{inserted, write(100, "pending", "b")}, []message{sent(101, "b")}, "published", findings{}},
		{"filled in, and sent as inserted", []version{inserted, write(100, "pending", "b")}, []message{sent(101, "a")}, "published", count(altered, 1)},
		{"filled in, and left to the sweep", []version{inserted, write(100, "pending", "b")}, []message{swept(900, "b")}, "published", count(disorder, 1)},
		{"cancelled", []version{inserted, write(100, "published", "b")}, nil, "published", findings{}},
		{"cancelled, and sent as inserted", []version{inserted, write(100, "published", "b")}, []message{sent(101, "a")}, "published", count(altered, 1)},
		{"cancelled, and sent", []version{inserted, write(100, "published", "b")}, []message{sent(101, "b")}, "published", count(notDue, 1)},
		{"changed before the read", []version{inserted, write(200, "pending", "b")}, []message{sent(201, "b")}, "published", findings{}},
		{"changed after the send", []version{inserted, write(200, "pending", "b")}, []message{sent(101, "a"), swept(900, "b")}, "published", findings{}},
		{"changed after the send, and marked", []version{inserted, write(200, "pending", "b")}, []message{sent(101, "a")}, "published", count(lost, 1)},
		{"pending again", []version{inserted, write(200, "pending", "a")}, []message{sent(101, "a"), swept(900, "a")}, "published", findings{}},
		{"pending again, and not sent", []version{inserted, write(200, "pending", "a")}, []message{sent(101, "a")}, "pending", count(lost, 1)},
		{"pending again, and not marked", []version{inserted, write(200, "pending", "a")}, []message{sent(101, "a"), swept(900, "a")}, "pending", count(wrongRow, 1)},
		{"pending again, and sent twice", []version{inserted, write(200, "pending", "a")}, []message{sent(101, "a"), swept(900, "a"), swept(1900, "a")}, "published", count(duplicate, 1)},
		{"scheduled", []version{schedule(100, 5000)}, []message{swept(4000, "a")}, "published", findings{}},
		{"scheduled, and sent early", []version{schedule(100, 5000)}, []message{swept(3999, "a")}, "published", findings{notDue: {count: 1}, lost: {count: 1}}},
		{"postponed", []version{schedule(100, 5000), schedule(200, never)}, nil, "pending", findings{}},
		{"postponed, and sent at the old time", []version{schedule(100, 5000), schedule(200, never)}, []message{swept(5000, "a")}, "pending", count(notDue, 1)},
		{"postponed after the send, and marked", []version{inserted, schedule(200, never)}, []message{sent(101, "a")}, "published", count(wrongRow, 1)},
		{"brought forward, and not sent", []version{schedule(100, never), schedule(200, 300)}, nil, "pending", count(lost, 1)},
		{"deleted, and sent as inserted", []version{inserted, schedule(100, never), write(200, deleted, "a")}, []message{sent(300, "a")}, deleted, findings{}},
		{"deleted while scheduled", []version{schedule(100, 5000), write(200, deleted, "a")}, nil, deleted, findings{}},
		{"deleted while scheduled, and sent", []version{schedule(100, 5000), write(200, deleted, "a")}, []message{swept(5000, "a")}, deleted, count(notDue, 1)},
	} {
		t.Run(test.name, func(t *testing.T) {
			h := flawless(10)
			h.events = append(h.events, event{id: "x", table: "events", body: digestOf([]byte("a")), end: 1100, inserted: 1050, order: 11})
			h.versions = test.versions
			h.messages = slices.Concat(h.messages, test.messages)
			if test.row != deleted {
				h.rows = append(h.rows, row{"x", test.row, at(never)})
			}
			if got := check(h); got.String() != test.want.String() {
				t.Errorf("got %s, want %s\n%s", &got, &test.want, got.details())
			}
		})
	}
}
