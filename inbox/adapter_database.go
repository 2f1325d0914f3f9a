package inbox

// This file runs the inbox's SQL through an adapter. sql/adapters.sql has the other side.

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

const readCommittedSQL = `set transaction isolation level read committed`

// adapterDatabase is the database of a consumer that has a Handler.
type adapterDatabase[Tx any] struct {
	consumer *Consumer
	handler  adapterHandler[Tx]
}

func (d adapterDatabase[Tx]) call(ctx context.Context, c call) error {
	ctx, cancel := context.WithTimeout(ctx, d.consumer.timeout())
	defer cancel()
	var noTransaction Tx
	return d.callAll(ctx, noTransaction, c)
}

// callAll makes the calls with one statement, and sets the result of the last.
func (d adapterDatabase[Tx]) callAll(ctx context.Context, tx Tx, calls ...call) error {
	lists := make([][]any, len(calls))
	for i, c := range calls {
		lists[i] = append([]any{c.function}, c.args...)
	}
	argument, err := json.Marshal(lists)
	if err != nil {
		return err
	}
	answer, err := d.handler.adapter.queryOrAbandon(ctx, tx, `select `+d.consumer.qualify("inbox_call")+`($1)`, string(argument))
	if err != nil {
		return d.consumer.explain(err)
	}
	result := calls[len(calls)-1].result
	if result == nil {
		return nil
	}
	if err := json.Unmarshal([]byte(answer), result); err != nil {
		return fmt.Errorf("the adapter's Query must return the statement's result as it is: %w", err)
	}
	return nil
}

// runTransaction returns the error of work, even if the adapter has dropped it. The wait for a connection has a timeout of its own, so
// that a busy pool doesn't use up a handler's time.
func (d adapterDatabase[Tx]) runTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, adapterTx[Tx]) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(d.consumer.timeout(), cancel)
	defer timer.Stop()
	workErr := errors.New("the adapter's Transact hasn't called its work")
	hasBegun := false
	err := d.handler.adapter.transactOrAbandon(ctx, func(tx Tx) error {
		hasBegun = true
		workCtx, cancelWork := context.WithTimeout(ctx, timeout)
		defer cancelWork()
		timer.Reset(timeout)
		workErr = work(workCtx, adapterTx[Tx]{database: d, tx: tx})
		return workErr
	})
	isOverdue := !timer.Stop()
	if err == nil || hasBegun && workErr != nil {
		err = workErr
	}
	switch {
	case err != nil && isOverdue && hasBegun:
		return fmt.Errorf("timeout after %s: %w", timeout, err)
	case err != nil && isOverdue:
		return fmt.Errorf("no connection within %s: check Postgres, and the size of the pool: %w", d.consumer.timeout(), err)
	}
	return err
}

func (d adapterDatabase[Tx]) runOwnTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, caller) error) error {
	return d.runCheckedTransaction(ctx, timeout, func(ctx context.Context, t adapterTx[Tx]) error {
		if err := d.handler.adapter.exec(ctx, t.tx, readCommittedSQL); err != nil {
			return err
		}
		if err := d.callAll(ctx, t.tx, listOpeningCalls(timeout)...); err != nil {
			return err
		}
		return work(ctx, t)
	})
}

func (d adapterDatabase[Tx]) runHandlerTransaction(ctx context.Context, first call, work func(context.Context, handlerCaller) error) error {
	timeout := d.consumer.timeout()
	return d.runCheckedTransaction(ctx, timeout, func(ctx context.Context, t adapterTx[Tx]) error {
		if err := d.callAll(ctx, t.tx, append(listOpeningCalls(timeout), first)...); err != nil {
			return err
		}
		return work(ctx, t)
	})
}

func listOpeningCalls(timeout time.Duration) []call {
	return []call{newCall(nil, "inbox_limit", timeout.Milliseconds()), newCall(nil, "inbox_open_guard")}
}

// runCheckedTransaction returns nil only if Postgres has committed all of work, which must begin with the opening calls.
func (d adapterDatabase[Tx]) runCheckedTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, adapterTx[Tx]) error) error {
	var transactionID string
	err := d.runTransaction(ctx, timeout, func(ctx context.Context, t adapterTx[Tx]) error {
		if err := work(ctx, t); err != nil {
			return err
		}
		err := t.call(ctx, newCall(&transactionID, "inbox_finish"))
		if hasCode(err, codeInvalidCursorName, codeInFailedTransaction) || errors.Is(err, sql.ErrTxDone) && ctx.Err() == nil {
			return fmt.Errorf("%w: %w", errTransactionEnded, err)
		}
		return err
	})
	if err != nil {
		return err
	}
	return d.checkCommit(ctx, transactionID)
}

// checkCommit asks Postgres, since an ORM can report success after a rollback.
func (d adapterDatabase[Tx]) checkCommit(ctx context.Context, transactionID string) error {
	var doubt *string
	if err := d.call(ctx, newCall(&doubt, "inbox_check_commit", transactionID)); err != nil {
		return fmt.Errorf("check the commit: %w", err)
	}
	if doubt != nil {
		return errors.New(*doubt)
	}
	return nil
}

// adapterTx is a transaction of an adapterDatabase.
type adapterTx[Tx any] struct {
	database adapterDatabase[Tx]
	tx       Tx
}

func (t adapterTx[Tx]) call(ctx context.Context, c call) error {
	return t.database.callAll(ctx, t.tx, c)
}

func (t adapterTx[Tx]) callHandler(ctx context.Context, events []Event) error {
	return t.database.handler.do(ctx, t.tx, events)
}
