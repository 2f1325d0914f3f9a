package inbox

// This file stops waiting for an adapter when the context ends. At that moment, lib/pq only asks the server to cancel the statement. If the
// server has vanished, lib/pq keeps waiting until TCP gives up, which takes about 15 minutes.

import "context"

// queryOrAbandon is like Query, but returns as soon as ctx ends.
func (a Adapter[Tx]) queryOrAbandon(ctx context.Context, tx Tx, statement string, args ...any) (string, error) {
	var result string
	ended := make(chan error, 1)
	go func() {
		var err error
		result, err = a.Query(ctx, tx, statement, args...)
		ended <- err
	}()
	select {
	case err := <-ended:
		return result, err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// transactOrAbandon is like Transact, but doesn't wait for a begin, commit or rollback after ctx has ended.
// It runs work in the caller's goroutine, so it never returns while a handler runs.
func (a Adapter[Tx]) transactOrAbandon(ctx context.Context, work func(Tx) error) error {
	begun := make(chan Tx)
	worked := make(chan error)
	ended := make(chan error, 1)
	go func() {
		ended <- a.Transact(ctx, func(tx Tx) error {
			select {
			case begun <- tx:
				return <-worked
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	for {
		select {
		case tx := <-begun:
			worked <- work(tx)
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
