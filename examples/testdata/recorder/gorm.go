package main

import (
	"cmp"
	"context"

	"gorm.io/gorm"

	"outbox-relay/inbox"
)

func newGORMAdapter(db *gorm.DB) inbox.Adapter[*gorm.DB] {
	return inbox.Adapter[*gorm.DB]{
		Transact: func(ctx context.Context, work func(*gorm.DB) error) error {
			return db.WithContext(ctx).Transaction(work)
		},
		Query: func(ctx context.Context, tx *gorm.DB, statement string, args ...any) (result string, err error) {
			// The ConnPool bypasses GORM's logger, which would print the events, and plugins that read from a standby.
			err = cmp.Or(tx, db).Statement.ConnPool.QueryRowContext(ctx, statement, args...).Scan(&result)
			return result, err
		},
	}
}
