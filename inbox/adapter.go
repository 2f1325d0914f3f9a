package inbox

import (
	"context"
	"database/sql"
	"errors"
)

// Adapter lets an ORM or another driver run the inbox's transactions. Tx is the type that its handlers write through, such as *gorm.DB.
// [SQL] returns the one for database/sql, and docs/orms.md has the one for GORM.
//
// With a Concurrency above 1, the ORM's pool must allow two more connections than that.
type Adapter[Tx any] struct {
	// Transact calls work in a new transaction, and commits if work returns nil. When ctx ends, it must roll back, and the later
	// statements of work must fail.
	Transact func(ctx context.Context, work func(Tx) error) error

	// Query runs a statement with the parameters $1, $2 and so on, and returns the only column of its only row. For a statement without
	// rows, it returns an empty string or [sql.ErrNoRows].
	//
	// If tx is nil, the statement runs outside any transaction, on the primary server.
	Query func(ctx context.Context, tx Tx, statement string, args ...any) (string, error)
}

// SQL returns the adapter for database/sql, with the driver of pgx or lib/pq.
func SQL(db *sql.DB) Adapter[*sql.Tx] {
	return Adapter[*sql.Tx]{
		Transact: func(ctx context.Context, work func(*sql.Tx) error) error {
			tx, err := db.BeginTx(ctx, nil)
			if err != nil {
				return err
			}
			defer func() { _ = tx.Rollback() }() // if that fails, the driver closes the connection
			if err := work(tx); err != nil {
				return err
			}
			return tx.Commit()
		},
		Query: func(ctx context.Context, tx *sql.Tx, statement string, args ...any) (result string, err error) {
			queryRow := db.QueryRowContext
			if tx != nil {
				queryRow = tx.QueryRowContext
			}
			err = queryRow(ctx, statement, args...).Scan(&result)
			return result, err
		},
	}
}

// Handler joins an adapter and the function that does the work, for [Consumer.Handler].
type Handler interface {
	open(*Consumer) database
	validate() error
}

// Do returns a handler that is like [Consumer.Do], in the adapter's transaction.
//
// Write only through tx. A write on another connection, or after a statement "rollback", commits by itself at every attempt.
func (a Adapter[Tx]) Do(do func(ctx context.Context, tx Tx, e Event) error) Handler {
	return a.DoBatch(func(ctx context.Context, tx Tx, events []Event) error {
		for _, e := range events {
			if err := do(ctx, tx, e); err != nil {
				return err
			}
		}
		return nil
	})
}

// DoBatch returns a handler that is like [Consumer.DoBatch], in the adapter's transaction.
func (a Adapter[Tx]) DoBatch(do func(ctx context.Context, tx Tx, events []Event) error) Handler {
	return adapterHandler[Tx]{adapter: a, do: do}
}

// Install is like the function [Install], on the adapter's connections.
func (a Adapter[Tx]) Install(ctx context.Context, schema string) error {
	if err := a.validate(); err != nil {
		return err
	}
	return explainInstall(a.Transact(ctx, func(tx Tx) error {
		if err := a.exec(ctx, tx, readCommittedSQL); err != nil {
			return err
		}
		if err := a.exec(ctx, tx, setSchemaSQL, schema); err != nil {
			return err
		}
		return a.exec(ctx, tx, installSQL)
	}))
}

func (a Adapter[Tx]) exec(ctx context.Context, tx Tx, statement string, args ...any) error {
	if _, err := a.queryOrAbandon(ctx, tx, statement, args...); !errors.Is(err, sql.ErrNoRows) {
		return err
	}
	return nil
}

func (a Adapter[Tx]) validate() error {
	if a.Transact == nil || a.Query == nil {
		return errors.New("set the adapter's Transact and Query")
	}
	return nil
}

type adapterHandler[Tx any] struct {
	adapter Adapter[Tx]
	do      func(context.Context, Tx, []Event) error
}

func (h adapterHandler[Tx]) open(c *Consumer) database {
	return adapterDatabase[Tx]{consumer: c, handler: h}
}

func (h adapterHandler[Tx]) validate() error { return h.adapter.validate() }
