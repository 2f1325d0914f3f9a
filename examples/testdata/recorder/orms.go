package main

// This file has the handlers for the variable ORM, which is gorm, or the driver of database/sql: pgx, or postgres for lib/pq.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	_ "github.com/lib/pq"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"

	"outbox-relay/inbox"
)

// orm has what a handler does with a transaction.
type orm[Tx comparable] struct {
	inbox.Adapter[Tx]
	insert    func(tx Tx, payload string) error
	exec      func(tx Tx, statement string, args ...any) error
	commit    func(Tx) error
	rollback  func(Tx) error
	savepoint func(tx Tx, work func(Tx) error) error
}

type effect struct {
	Number  int64 `gorm:"primaryKey"`
	Payload string
}

func newORMHandler(ctx context.Context, name string) inbox.Handler {
	if name == "gorm" {
		db, err := gorm.Open(postgres.Open(os.Getenv("DATABASE_URL")), &gorm.Config{Logger: logger.Discard, TranslateError: true})
		must(err)
		return orm[*gorm.DB]{
			Adapter:   newGORMAdapter(db),
			insert:    func(tx *gorm.DB, payload string) error { return tx.Create(&effect{Payload: payload}).Error },
			exec:      func(tx *gorm.DB, statement string, args ...any) error { return tx.Exec(statement, args...).Error },
			commit:    func(tx *gorm.DB) error { return tx.Commit().Error },
			rollback:  func(tx *gorm.DB) error { return tx.Rollback().Error },
			savepoint: func(tx *gorm.DB, work func(*gorm.DB) error) error { return tx.Transaction(work) },
		}.newHandler(ctx)
	}
	db, err := sql.Open(name, os.Getenv("DATABASE_URL"))
	must(err)
	exec := func(tx *sql.Tx, statement string, args ...any) error {
		_, err := tx.ExecContext(context.WithoutCancel(ctx), statement, args...)
		return err
	}
	return orm[*sql.Tx]{
		Adapter: inbox.SQL(db),
		insert: func(tx *sql.Tx, payload string) error {
			return exec(tx, `insert into effects (payload) values ($1)`, payload)
		},
		exec:     exec,
		commit:   (*sql.Tx).Commit,
		rollback: (*sql.Tx).Rollback,
		savepoint: func(tx *sql.Tx, work func(*sql.Tx) error) error {
			return errors.Join(exec(tx, `savepoint inner_work`), work(tx), exec(tx, `rollback to inner_work`))
		},
	}.newHandler(ctx)
}

// newHandler gives the adapter the hooks that other ORMs have, for the types "hidden rollback" and "error after the commit".
func (o orm[Tx]) newHandler(ctx context.Context) inbox.Handler {
	if os.Getenv("INSTALL") != "" {
		must(o.Install(ctx, os.Getenv("SCHEMA")))
	}
	var types sync.Map // that of each transaction's last event
	hooked := o.Adapter
	hooked.Transact = func(ctx context.Context, work func(Tx) error) error {
		var eventType any
		err := o.Transact(ctx, func(tx Tx) error {
			err := work(tx)
			eventType, _ = types.LoadAndDelete(tx)
			if err == nil && eventType == "hidden rollback" {
				return errors.ErrUnsupported
			}
			return err
		})
		if errors.Is(err, errors.ErrUnsupported) {
			return nil
		}
		if err == nil && eventType == "error after the commit" {
			return errors.New("a hook has failed")
		}
		return err
	}
	return hooked.Do(func(_ context.Context, tx Tx, e inbox.Event) error {
		types.Store(tx, e.Type)
		echo(e)
		if err := o.insert(tx, string(e.Data)); err != nil {
			return err
		}
		return o.actOnType(tx, e)
	})
}

func (o orm[Tx]) actOnType(tx Tx, e inbox.Event) error {
	switch e.Type {
	case "malformed":
		return fmt.Errorf("check the type: %w", inbox.ErrMalformed)
	case "panic":
		panic("a bug")
	case "commit", "rollback":
		return o.exec(tx, e.Type)
	case "Commit":
		return o.commit(tx)
	case "Rollback":
		return o.rollback(tx)
	case "ignored error":
		_ = o.exec(tx, `select 1 / 0`)
	case "slow":
		time.Sleep(time.Duration(readNumber("TIMEOUT_MILLIS")) * time.Millisecond * 3 / 2)
		return o.insert(tx, string(e.Data))
	case "refused value":
		return o.exec(tx, `insert into small values ($1)`, 1<<40)
	case "savepoint":
		_ = o.savepoint(tx, func(tx Tx) error { return errors.Join(o.insert(tx, string(e.Data)), o.exec(tx, `select 1 / 0`)) })
	}
	return nil
}
