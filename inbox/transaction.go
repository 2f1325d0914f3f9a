package inbox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

var errTransactionEnded = errors.New("the handler must not end its transaction, or ignore the error of a query without rolling back to a savepoint")

// runHandlerTransaction runs a handler's transaction, and reports the job if it is overdue.
func (p *process) runHandlerTransaction(ctx context.Context, job uint64, first call, work func(context.Context, handlerCaller) error) error {
	return p.db.runHandlerTransaction(ctx, first, func(ctx context.Context, tx handlerCaller) error {
		defer p.watchOverdue(job)()
		return work(ctx, tx)
	})
}

// watchOverdue tells the core if work outlasts its timeout. The work must call stop when it ends.
func (p *process) watchOverdue(job uint64) (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(p.timeout()+time.Second, func() {
		defer close(reported)
		p.log.Error("the handler still runs after its timeout, and later events wait for it: it must return when its context ends")
		p.results <- func() { p.core.Overdue(job) }
	})
	return func() {
		if !timer.Stop() {
			<-reported // the core must get this report before the result of the work
		}
	}
}

// handleNewEvents passes the attempt's new events to the handler, in the transaction that has claimed them.
func (a *attempt) handleNewEvents(ctx context.Context, tx handlerCaller) (err error) {
	events := a.listNewEvents()
	if len(events) == 0 {
		return nil
	}
	a.hasReachedHandler = true
	defer recoverPanic(&err)
	return tx.callHandler(ctx, events)
}

// recoverPanic turns a panic of the user's code into an error. Defer it.
func recoverPanic(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
	}
}
