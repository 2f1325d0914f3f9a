package chaos

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

func followsRows(p plan) bool { return p.rows }

const editedUnmarked = "rows edited between send and mark"

var rowFaults = []fault{
	{name: editedUnmarked, on: everything, weight: 2, fits: followsRows, strike: editUnmarkedRows},
	{name: "reader of rows or sweep terminated", on: postgres, fits: followsRows, strike: func(s *season) injury {
		return s.terminateBackend([]string{"outbox-relay commits", "outbox-relay sweep"}[s.random.IntN(2)])
	}},
}

// editUnmarkedRows changes rows whose messages are stored. Half of the times the relay is killed before it can mark them.
func editUnmarkedRows(s *season) (result injury) {
	s.Helper()
	resume := s.writers.pause() // the relay would wait for the checkpoint at the first row that they cancel
	defer resume()
	s.awaitArrival(s.insertMarker(), true)
	s.editWhileUnmarked(func() {
		if s.random.IntN(2) == 0 {
			result = injury{s.between(0, 1000), s.killUnrecorded()}
		}
	})
	return result
}

// killUnrecorded kills all relays while the checkpoint is locked, and returns what starts them again.
func (s *season) killUnrecorded() (start func()) {
	start = s.killRelays()
	s.terminateBackend("outbox-relay recorder") // its statement would run once the lock has ended
	return start
}

// editWhileUnmarked inserts rows and changes them once their messages are stored, while a lock on the checkpoint keeps the relay
// from marking them. It calls then before the lock ends. The writers must be paused.
func (s *season) editWhileUnmarked(then func()) {
	s.Helper()
	holder, err := pgx.Connect(s.Context(), s.database.url)
	s.must(err)
	defer hangUp(holder)
	_, err = holder.Exec(s.Context(), `begin; select from outbox_relay_checkpoints for update`)
	s.must(err)
	e := &editor{plan: s.plan, random: s.random}
	s.once(func(ctx context.Context, conn *pgx.Conn) (err error) {
		for tables := s.writers.tables.all(); err == nil && len(e.recent) < recentRows; {
			_, err = e.insert(ctx, conn, tables[s.random.IntN(len(tables))], "null")
		}
		return err
	})
	for until := time.Now().Add(patience); !s.witness.has(e.recent[recentRows-1].id) && time.Now().Before(until); time.Sleep(time.Millisecond) {
		s.requireAlive()
	}
	s.once(func(ctx context.Context, conn *pgx.Conn) error {
		for _, row := range e.recent {
			if err := e.drawEdit()(ctx, conn, row); err != nil {
				return err
			}
		}
		return nil
	})
	then()
}
