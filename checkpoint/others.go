package checkpoint

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
)

// TakeMarkedByOthers returns how many rows another program, such as a poller, marked as published before the relay could. It
// resets the count.
func (s *Store) TakeMarkedByOthers() (rows int) {
	rows = s.markedByOthers
	s.markedByOthers = 0
	return rows
}

// NoteMarkedByOthers records in the checkpoint that another program has just marked rows as published. It does nothing if the
// migrate command hasn't added the column others_marked_at yet.
func (s *Store) NoteMarkedByOthers(ctx context.Context) error {
	err := s.change(ctx, "record another publisher's marks in the", `others_marked_at = now()`, ``, pgx.NamedArgs{})
	if postgres.IsMissingColumn(err) {
		return nil
	}
	return err
}

// MarkedByOthersLately reports whether NoteMarkedByOthers was called in the last two minutes.
func (s *Store) MarkedByOthersLately(ctx context.Context) (lately bool, err error) {
	err = s.row(ctx, `select (select (pg_catalog.to_jsonb(c) ->> 'others_marked_at')::timestamptz > now() - interval '2 minutes'
		from {checkpoints} c`+postgres.WhereSlot("$1")+`) is true`, s.table.Slot).Scan(&lately)
	return lately, s.explain("read", err)
}
