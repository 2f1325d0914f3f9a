package tableset

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox"
)

// CheckCatalog returns ErrChanged if a table has joined, left or been renamed since Load.
func (s *Set) CheckCatalog(ctx context.Context) error {
	if s.Roster == nil {
		return nil
	}
	now, err := readCatalog(ctx, s.conn, s.first, slices.Sorted(maps.Keys(s.catalog)), true)
	if err == nil && !maps.Equal(now, s.catalog) {
		return ErrChanged
	}
	return err
}

// CheckMembers returns ErrChanged if the problem of a table is fixed, or the relay is done with a leaving one.
func (s *Set) CheckMembers(ctx context.Context) error {
	var leaving []Entry
	for _, m := range s.Members {
		switch e := s.Entry(m); {
		case e.LeavesAt != 0:
			leaving = append(leaving, e)
		case e.Problem != "":
			if err := s.checkAgain(ctx, m); !isTableFault(err) {
				return cmp.Or(err, ErrChanged)
			}
		}
	}
	if leaving == nil {
		return nil
	}
	now, err := readRecord(ctx, s.conn, s.first)
	if err == nil && slices.ContainsFunc(leaving, now.hasLeft) {
		return ErrChanged
	}
	return err
}

// checkAgain repeats the check that a member has failed.
func (s *Set) checkAgain(ctx context.Context, m *Member) error {
	if m.Fault == nil {
		return probeRows(ctx, s.conn, m.Table)
	}
	_, err := Check(ctx, s.conn, join(s.first, []*Member{m}))
	return err
}

// HasKeptMemberships reports whether the publication, which had this fingerprint a moment ago, has only gained or lost additional
// tables since the checkpoint was written. Then the slot has missed nothing of the tables that stay.
func HasKeptMemberships(ctx context.Context, conn *pgx.Conn, first outbox.Table, fingerprint string) (bool, error) {
	was, err := readRecord(ctx, conn, first)
	if err != nil {
		return false, err
	}
	now, err := readCatalog(ctx, conn, first, was.roster.OIDs(), false)
	return err == nil && hasKeptMemberships(was, now, fingerprint), err
}

func hasKeptMemberships(was record, now catalog, fingerprint string) bool {
	before := strings.Fields(was.fingerprint)
	after := strings.Fields(fingerprint)
	if min(len(before), len(after)) < firstTableWords || !slices.Equal(before[:firstTableWords], after[:firstTableWords]) {
		return false
	}
	for oid, e := range was.roster {
		if table := now[oid]; table.isMember() && e.Membership != "" && e.Membership != table.membership {
			return false
		}
	}
	return was.roster != nil || len(before) == firstTableWords
}

// NeedsBackfill reports whether a table has a backlog that is due and can be read.
func (s *Set) NeedsBackfill() bool {
	return slices.ContainsFunc(s.Members, func(m *Member) bool { return s.Entry(m).BacklogDue && s.Entry(m).Problem == "" })
}

// ListBacklogsDue returns the OIDs of the tables that may have pending rows which the slot doesn't deliver.
func (s *Set) ListBacklogsDue() []uint32 {
	return slices.DeleteFunc(s.Roster.OIDs(), func(oid uint32) bool { return !s.Roster[oid].BacklogDue })
}

// Postpone records that pending rows of a table are skipped for this cause. A later session backfills them.
func (s *Set) Postpone(ctx context.Context, table outbox.Table, cause error) error {
	s.update(&Member{Table: table}, func(e *Entry) {
		e.BacklogDue = true
		if e.Problem == "" {
			e.Problem, e.Remedy = explainFault(cause)
		}
	})
	return s.save(ctx)
}

// NoteListed records that the backlog's list has the pending rows of all tables without a problem, except those
// named in unread.
func (s *Set) NoteListed(ctx context.Context, unread []string) error {
	for _, m := range s.Members {
		if !slices.Contains(unread, m.Table.String()) {
			s.update(m, func(e *Entry) { e.BacklogDue = e.Problem != "" })
			continue
		}
		cause := cmp.Or(probeRows(ctx, s.conn, m.Table), errUnread)
		if err := s.Postpone(ctx, m.Table, cause); err != nil {
			return err
		}
	}
	return s.save(ctx)
}

var errUnread = errors.New("its pending rows could not be read")
