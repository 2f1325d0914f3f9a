package inbox

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	// beginFormat takes the name of inbox_limit, the timeout in milliseconds, and the name of inbox_refuse_commit.
	// While the cursor is open, a commit fails. After a rollback it is gone, and so commitSQL fails.
	beginFormat = `begin; select %s(%d); declare inbox_guard cursor with hold for select %s()`
	commitSQL   = `close inbox_guard; commit`
)

var errTransactionEnded = errors.New("the handler must not end its transaction, or ignore the error of a query")

// handlerTx is the transaction as a handler gets it. The method Commit of the embedded one would close the cursor.
type handlerTx struct{ pgx.Tx }

func (handlerTx) Commit(context.Context) error {
	return errors.New("the handler must not commit: use its transaction as it is, or a savepoint")
}

// runTransaction commits if work succeeds within the timeout.
func (p *process) runTransaction(ctx context.Context, work func(context.Context, pgx.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, p.timeout())
	defer cancel()
	overdue := time.AfterFunc(p.timeout()+time.Second, func() {
		p.log.Error("the handler still runs after its timeout, and later events wait: it must return when its context ends")
	})
	defer overdue.Stop()
	tx, err := p.DB.BeginTx(ctx, pgx.TxOptions{CommitQuery: commitSQL,
		BeginQuery: fmt.Sprintf(beginFormat, p.qualify("inbox_limit"), p.timeout().Milliseconds(), p.qualify("inbox_refuse_commit"))})
	if err != nil {
		return p.explain(err)
	}
	defer func() { _ = tx.Rollback(ctx) }() // if that fails, pgx closes the connection
	if err := work(ctx, handlerTx{tx}); err != nil {
		return err
	}
	err = tx.Commit(ctx)
	if hasCode(err, codeInvalidCursorName, codeInFailedTransaction) || errors.Is(err, pgx.ErrTxClosed) {
		return fmt.Errorf("%w: %w", errTransactionEnded, err)
	}
	return err
}
