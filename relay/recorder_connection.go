package relay

import (
	"context"
	"sync"
	"sync/atomic"
)

// connection is the SQL connection of a session. The recorder owns it and uses it in its own goroutine;
// other parts send it a loan, so that no two statements of a session ever run at the same time.
type connection struct {
	db    *database
	loans chan loan // unbuffered: a loan that was accepted is carried out
	// working is held while the connection is in use. While it is free, the recorder has no transaction
	// open, and so no lock in Postgres: the housekeeper locks it to drop partitions.
	working sync.Mutex
	work    work          // how long the present use has taken, for Status
	rounds  atomic.Uint64 // how many uses have ended: the watch sees by it that Postgres answers
}

// loan is a piece of work that another goroutine wants done on the connection.
type loan struct {
	do   func(context.Context, *database) error // runs in the recorder's goroutine
	done chan error                             // receives the result of do; buffered, since the borrower may have left
}

// serve carries out a loan and reports its result.
func (c *connection) serve(ctx context.Context, l loan) {
	l.done <- c.use(func() error { return l.do(ctx, c.db) })
}

// use runs do with the connection, and counts it as one answer of Postgres.
func (c *connection) use(do func() error) error {
	c.work.begin("recording")
	defer c.work.end()
	c.working.Lock()
	defer c.working.Unlock()
	err := do()
	c.rounds.Add(1)
	return err
}
