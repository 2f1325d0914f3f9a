package chaos

// The transactions of an application that changes its rows, for seasons that follow rows.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// editable is the event type of the rows that an editor writes.
const editable = "editable"

// A row is scheduled for some seconds, or for a time after the end of its season.
const (
	nearSchedule = 8 * time.Second
	farSchedule  = 24 * time.Hour
)

// recentRows is how many of its rows an editor returns to.
const recentRows = 50

// rowKey names a row of one of the relay's tables.
type rowKey struct{ table, id string }

// editor inserts rows and changes them later. Each write also puts the row's new version into WAL, for the oracle.
// It is for one goroutine.
type editor struct {
	plan   plan
	random *rand.Rand
	recent []rowKey // the newest is last
}

// edit is a change of a row.
type edit func(context.Context, execer, rowKey) error

// transact makes one of the editor's transactions, and returns how many rows it has created.
func (e *editor) transact(ctx context.Context, conn *pgx.Conn, table string) (rows int, err error) {
	switch draw := e.random.IntN(10); {
	case draw < 2 || len(e.recent) == 0:
		return 1, pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return e.insertAndEdit(ctx, tx, table) })
	case draw < 4:
		_, err := e.insert(ctx, conn, table, e.drawDueTime())
		return 1, err
	case draw < 6: // the edit races with the relay's read and mark
		row, err := e.insert(ctx, conn, table, "null")
		if err != nil {
			return 0, err
		}
		time.Sleep(time.Duration(e.random.IntN(5000)) * time.Microsecond)
		return 1, e.drawEdit()(ctx, conn, row)
	default:
		return 0, e.drawEdit()(ctx, conn, e.recent[e.random.IntN(len(e.recent))])
	}
}

// insertAndEdit changes a row in the transaction that inserts it, directly or in a savepoint. Mostly it fills the row in.
func (e *editor) insertAndEdit(ctx context.Context, tx pgx.Tx, table string) error {
	row, err := e.insert(ctx, tx, table, "null")
	if err != nil {
		return err
	}
	change := e.fillIn
	if e.random.IntN(3) == 0 {
		change = e.drawEdit()
	}
	if e.random.IntN(2) == 0 {
		return change(ctx, tx, row)
	}
	savepoint, err := tx.Begin(ctx)
	if err != nil {
		return err
	}
	if err := change(ctx, savepoint, row); err != nil {
		return err
	}
	if e.random.IntN(3) == 0 {
		return savepoint.Rollback(ctx)
	}
	return savepoint.Commit(ctx)
}

func (e *editor) drawEdit() edit {
	edits := []edit{e.fillIn, e.cancel, e.requeue, e.requeue}
	if e.plan.due {
		edits = append(edits, e.move, e.move, e.deleteScheduled)
	}
	if e.plan.shape != nil { // the built-in table's trigger gives every insert a new id
		edits = append(edits, e.upsert)
	}
	return edits[e.random.IntN(len(edits))]
}

// drawDueTime returns SQL for a time that has passed, is near, or is far.
func (e *editor) drawDueTime() string {
	delay := []time.Duration{-time.Second, time.Duration(e.random.Int64N(int64(nearSchedule))), farSchedule}[min(e.random.IntN(4), e.random.IntN(3))]
	return fmt.Sprintf("clock_timestamp() + interval '%d ms'", delay.Milliseconds())
}

// drawPayload returns SQL for a payload that no other write has.
func (e *editor) drawPayload() string { return fmt.Sprintf(`'{"nonce": %d}'`, e.random.Uint64()) }

// insert inserts a pending row. due is SQL for its due time, which only a table with that column takes.
func (e *editor) insert(ctx context.Context, on execer, table, due string) (rowKey, error) {
	columns := "aggregate_type, event_type, payload"
	values := `'order', '` + editable + `', ` + e.drawPayload()
	if e.plan.due {
		columns += ", due_at"
		values += ", " + due
	}
	ids, err := e.write(ctx, on, `insert into `+table+` (`+columns+`) values (`+values+`)`, e.plan.marker().state)
	if err != nil {
		return rowKey{}, err
	}
	row := rowKey{table, ids[0]}
	e.recent = append(slices.Delete(e.recent, 0, max(0, len(e.recent)+1-recentRows)), row)
	return row, nil
}

func (e *editor) fillIn(ctx context.Context, on execer, row rowKey) error {
	return e.update(ctx, on, row, "pending", "payload = "+e.drawPayload())
}

// cancel also changes the payload, so that a message shows whether it is of the cancelled row.
func (e *editor) cancel(ctx context.Context, on execer, row rowKey) error {
	return e.update(ctx, on, row, "pending", e.plan.marker().setDone+", payload = "+e.drawPayload())
}

// requeue makes a row pending again, with the same content.
func (e *editor) requeue(ctx context.Context, on execer, row rowKey) error {
	return e.update(ctx, on, row, "published", e.plan.marker().setPending)
}

func (e *editor) move(ctx context.Context, on execer, row rowKey) error {
	return e.update(ctx, on, row, "pending", "due_at = "+e.drawDueTime())
}

func (e *editor) deleteScheduled(ctx context.Context, on execer, row rowKey) error {
	_, err := e.write(ctx, on, `delete from `+row.table+` where id = $1 and due_at > clock_timestamp()`, "'"+deleted+"'", row.id)
	return err
}

// upsert makes a row pending with new content, and inserts it again if it was deleted.
func (e *editor) upsert(ctx context.Context, on execer, row rowKey) error {
	marker := e.plan.marker()
	_, err := e.write(ctx, on, `insert into `+row.table+` (id, aggregate_type, event_type, payload) values ($1, 'order', '`+editable+`', `+e.drawPayload()+`)
		on conflict (id) do update set payload = excluded.payload, `+marker.setPending, marker.state, row.id)
	return err
}

// update assigns to a row if it is in that state.
func (e *editor) update(ctx context.Context, on execer, row rowKey, state, assignments string) error {
	marker := e.plan.marker()
	_, err := e.write(ctx, on, `update `+row.table+` set `+assignments+` where id = $1 and `+marker.state+` = '`+state+`'`, marker.state, row.id)
	return err
}

// write runs a statement, puts the versions that it has written into WAL, and returns their ids. state is SQL.
func (e *editor) write(ctx context.Context, on execer, statement, state string, args ...any) ([]string, error) {
	return idsOf(ctx, on, `with version as (`+statement+` returning id::text, payload::text, `+state+` as state, `+e.plan.dueTime()+` as due, clock_timestamp() as written)
		select id from version, pg_logical_emit_message(true, '`+versionPrefix+`', to_json(version)::text)`, args...)
}
