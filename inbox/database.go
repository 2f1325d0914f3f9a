package inbox

import (
	"context"
	"time"
)

// call is a call of one of the inbox's SQL functions.
type call struct {
	function string
	args     []any
	// result points to the variable for the function's result, or to a []claim for its rows. It is nil to ignore the result.
	result any
}

func newCall(result any, function string, args ...any) call {
	return call{function: function, args: args, result: result}
}

// claim is a row of inbox_claim_messages or inbox_claim_letter. Only the latter has the last three fields.
type claim struct {
	Result  Result
	Source  string
	EventID string `json:"event_id"`
	Version string
	Subject []byte
	Headers []byte
	Payload []byte
}

// caller calls the inbox's SQL functions.
type caller interface {
	call(ctx context.Context, c call) error
}

// handlerCaller is a transaction in which the user's handler can run.
type handlerCaller interface {
	caller
	// callHandler passes one or more events to the handler.
	callHandler(ctx context.Context, events []Event) error
}

// database is a pool of pgx, or an adapter. Its own calls are outside any transaction.
type database interface {
	caller
	// runOwnTransaction commits if work succeeds within the timeout. Each statement sees what others have committed.
	runOwnTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, caller) error) error
	// runHandlerTransaction makes the first call, and then calls work. It returns nil only if the transaction has committed after that.
	runHandlerTransaction(ctx context.Context, first call, work func(context.Context, handlerCaller) error) error
}

func (c *Consumer) openDatabase() database {
	if c.Handler != nil {
		return c.Handler.open(c)
	}
	return poolDatabase{c}
}
