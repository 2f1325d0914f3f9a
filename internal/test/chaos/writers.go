package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/time/rate"

	"outbox-relay/internal/base/wait"
)

const (
	writerCount = 8
	largest     = 1000 // rows of a transaction
)

// writers are applications that insert events in transactions of all kinds. A
// Postgres that dies ends their transactions, not them: they connect again, and
// what became of a commit without an answer they do not know.
type writers struct {
	url    string
	tables tables        // among which the rows are spread
	emits  atomic.Bool   // some events have no row
	pacer  *rate.Limiter // of rows
	rows   atomic.Int64  // of transactions that were committed, as far as is known
	gate   sync.RWMutex  // each transaction holds it for reading
	cancel context.CancelFunc
	group  sync.WaitGroup
}

// tables are those of the relay, by their names. Others can join at any time.
type tables struct {
	mu    sync.Mutex
	names []string
}

func (t *tables) all() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.names
}

func (t *tables) join(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.names = append(t.names[:len(t.names):len(t.names)], name)
}

// newWriters starts writers that insert about that many rows per second altogether.
func newWriters(url string, p plan, perSecond int, seed uint64) *writers {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writers{url: url, tables: tables{names: p.tables()}, cancel: cancel, pacer: rate.NewLimiter(rate.Limit(perSecond), largest)}
	for i := range writerCount {
		one := &writer{writers: w, random: rand.New(rand.NewPCG(seed, uint64(i))), lingers: i == 0}
		if p.rows {
			one.editor = &editor{plan: p, random: one.random}
		}
		w.group.Go(func() { one.run(ctx) })
	}
	return w
}

// stop ends the writers behind their current transactions.
func (w *writers) stop() {
	w.cancel()
	w.group.Wait()
}

// pause returns when no transaction is open. None begins until resume is called.
func (w *writers) pause() (resume func()) {
	w.gate.Lock()
	return w.gate.Unlock
}

// pauseAfter returns at once, and pauses the writers after the delay. resume ends the pause, or cancels it if it hasn't begun.
func (w *writers) pauseAfter(delay time.Duration) (resume func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var pausing sync.WaitGroup
	pausing.Go(func() {
		if wait.For(ctx, delay) == nil {
			defer w.pause()()
			<-ctx.Done()
		}
	})
	return func() {
		cancel()
		pausing.Wait()
	}
}

// writer is one application with one connection.
type writer struct {
	*writers
	random  *rand.Rand
	lingers bool    // its transactions stay open for seconds
	editor  *editor // nil: it changes no rows
	conn    *pgx.Conn
}

func (w *writer) run(ctx context.Context) {
	defer w.hangUp()
	for ctx.Err() == nil {
		if err := w.step(ctx); err != nil {
			w.hangUp()
			wait.For(ctx, 100*time.Millisecond)
		}
	}
}

// step makes one transaction. It is never cut in the middle by ctx.
func (w *writer) step(ctx context.Context) error {
	whole, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	if w.conn == nil {
		var err error
		if w.conn, err = pgx.Connect(whole, w.url); err != nil {
			return err
		}
	}
	w.gate.RLock()
	n, err := w.transaction(ctx, whole)
	w.gate.RUnlock()
	w.rows.Add(int64(n))
	_ = w.pacer.WaitN(ctx, max(n, 1)) // fails when the writers stop
	return err
}

func (w *writer) hangUp() {
	if w.conn != nil {
		hangUp(w.conn)
		w.conn = nil
	}
}

// transaction makes one of the kinds of transactions and returns how many rows
// it committed.
func (w *writer) transaction(stop, ctx context.Context) (rows int, err error) {
	if w.lingers {
		return w.long(stop, ctx)
	}
	if w.editor != nil && w.random.IntN(3) > 0 {
		return w.editor.transact(ctx, w.conn, w.drawTable())
	}
	few := 1 + w.random.IntN(20)
	switch draw := w.random.IntN(1000); {
	case draw < 600:
		return 1, w.insert(ctx, w.conn, 1)
	case draw < 800:
		return few, w.inTransaction(ctx, few, nil)
	case draw < 804:
		return largest, w.inTransaction(ctx, largest, nil)
	case draw < 880:
		return 0, w.inTransaction(ctx, few, rollBack)
	case draw < 940:
		return few + 1, w.inTransaction(ctx, few, w.savepoint)
	default:
		return few, w.inTransaction(ctx, few, func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `set local synchronous_commit = off`)
			return err
		})
	}
}

var errRollBack = errors.New("roll back")

func rollBack(context.Context, pgx.Tx) error { return errRollBack }

// savepoint inserts some events in vain and one for good.
func (w *writer) savepoint(ctx context.Context, tx pgx.Tx) error {
	savepoint, err := tx.Begin(ctx)
	if err != nil {
		return err
	}
	if err := w.insert(ctx, savepoint, 5); err != nil {
		return err
	}
	if err := savepoint.Rollback(ctx); err != nil {
		return err
	}
	return w.insert(ctx, tx, 1)
}

// inTransaction inserts n events one after the other, or by one statement where
// they are many, does more, and commits.
func (w *writer) inTransaction(ctx context.Context, n int, more func(context.Context, pgx.Tx) error) error {
	err := pgx.BeginFunc(ctx, w.conn, func(tx pgx.Tx) error {
		statements, each := n, 1
		if n > 20 {
			statements, each = 1, n
		}
		for range statements {
			if err := w.insert(ctx, tx, each); err != nil {
				return err
			}
		}
		if more == nil {
			return nil
		}
		return more(ctx, tx)
	})
	if errors.Is(err, errRollBack) {
		return nil
	}
	return err
}

// long holds a transaction open for some seconds, or until the writers stop.
func (w *writer) long(stop, ctx context.Context) (rows int, err error) {
	return 4, w.inTransaction(ctx, 2, func(ctx context.Context, tx pgx.Tx) error {
		wait.For(stop, time.Duration(1000+w.random.IntN(4000))*time.Millisecond)
		return w.insert(ctx, tx, 2)
	})
}

func (w *writer) drawTable() string {
	all := w.tables.all()
	return all[w.random.IntN(len(all))]
}

// execer is a connection or a transaction.
type execer interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

// insert inserts n events whose payloads would not survive a decoder: numbers
// beyond float64, quotes, escapes and text beyond ASCII.
func (w *writer) insert(ctx context.Context, on execer, n int) error {
	into, write := w.drawTable(), insertEvents
	if w.emits.Load() && w.random.IntN(3) == 0 {
		write = emitEvents
	}
	_, err := write(ctx, on, into, n, fmt.Sprintf(`{"big": 9007199254740993.10, "text": "it's \"quoted\" \\ \u00e9 𝄞", "pad": "%0*d", "nonce": %d}`,
		w.random.IntN(200), 0, w.random.Uint64()))
	return err
}

// someEvents is a query for n events, with a payload.
const someEvents = `select 'order' as kind, (array['placed', 'paid', 'shipped'])[1 + i % 3] as type, 'order-' || i as about, $2::jsonb || jsonb_build_object('n', i) as payload
	from generate_series(1, $1) i`

// insertEvents writes n events into a table, by one statement, and returns their ids.
func insertEvents(ctx context.Context, on execer, into string, n int, payload string) ([]string, error) {
	return idsOf(ctx, on, `insert into `+into+` (aggregate_type, event_type, aggregate_id, payload) `+someEvents+` returning id::text`, n, payload)
}

// emitEvents is insertEvents for events that have no row in the table.
func emitEvents(ctx context.Context, on execer, table string, n int, payload string) ([]string, error) {
	schema, _, _ := strings.Cut(table, ".")
	return idsOf(ctx, on, `select `+schema+`.outbox_emit(kind, type, payload::text, about) from (`+someEvents+`) as e`, n, payload)
}

func idsOf(ctx context.Context, on execer, sql string, args ...any) ([]string, error) {
	rows, _ := on.Query(ctx, sql, args...)
	return pgx.CollectRows(rows, pgx.RowTo[string]) // which returns the query's error, too
}
