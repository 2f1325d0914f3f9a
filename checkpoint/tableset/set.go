package tableset

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// ErrChanged says that a new session would have other tables than this one, or could do more for one of them.
var ErrChanged = errors.New("the set of tables has changed")

// Set is the tables of one session. Only the owner of its connection may use it.
type Set struct {
	// Table stands for all tables that exist, in statements about rows.
	Table outbox.Table
	// Members has the first table first. It includes dropped tables whose events may still be in the slot.
	Members []*Member
	// Roster is nil if the first table is the only one that the relay can have.
	Roster Roster
	// Interim is true if tables or settings have changed after an unclean stop. The session then has its predecessor's tables and
	// OUTBOX_FOLLOW. It only records the events that the stream has, and ends.
	Interim bool

	conn *pgx.Conn
	// configured is the first table, inspected and without the additional ones. first is the same with the session's settings.
	configured, first outbox.Table
	earlier           Earlier
	upcoming          upcoming
	recorded          record
	catalog           catalog      // as of Load
	epoch             func() int64 // set by Begin
}

// upcoming describes the tables that OUTBOX_TABLE names today. An interim session has others.
type upcoming struct {
	additional  []outbox.Table // those that can be used
	backlogsDue []uint32
}

// Load finds and inspects the tables. Only a fault of the first table or of the publication is an error. If there
// can be several tables, conn waits only briefly for locks from then on.
func Load(ctx context.Context, conn *pgx.Conn, configured outbox.Table) (*Set, error) {
	first, err := Check(ctx, conn, configured)
	if err == nil {
		first.Columns.Charset, err = postgres.LoadCharset(ctx, conn)
	}
	if err != nil {
		return nil, err
	}
	s := &Set{Table: first, Members: []*Member{{Table: first}}, conn: conn, configured: first, first: first}
	if s.recorded, err = readRecord(ctx, conn, first); err != nil {
		return nil, err
	}
	s.earlier = s.recorded.describeEarlier(first)
	s.keepRecordedFollows()
	s.Interim = s.Interim || s.recorded.needsInterim(s.first)
	if !first.Several() && (s.recorded.roster == nil || !s.recorded.unrecorded) {
		return s, nil
	}
	if s.catalog, err = readCatalog(ctx, conn, first, s.recorded.roster.OIDs(), true); err != nil {
		return nil, err
	}
	if err := s.chooseRoster(ctx); err != nil {
		return nil, err
	}
	return s, s.noteProblems(ctx)
}

// firstTableWords is the length of the part of a fingerprint that is about the publication and the first table.
// A relay of one table writes no more.
const firstTableWords = 5

// chooseRoster takes the tables of the catalog, or the recorded ones if events that they name may be unrecorded.
func (s *Set) chooseRoster(ctx context.Context) (err error) {
	was := s.recorded
	first := s.first.Layout.OID
	if was.roster == nil && len(strings.Fields(was.fingerprint)) == firstTableWords {
		was.roster = Roster{first: {Name: s.catalog[first].name, Membership: s.catalog[first].membership}} // the fingerprint covers it
	}
	wasOurs := map[uint32]bool{}
	for oid, e := range was.roster {
		if !s.catalog[oid].isMember() {
			if wasOurs[oid], err = matchName(ctx, s.conn, s.first, e.Name); err != nil {
				return err
			}
		}
	}
	if err := s.loadMembers(ctx, nextRoster(was, s.catalog, wasOurs)); err != nil {
		return err
	}
	for _, m := range s.Members {
		if m.undecodable {
			s.update(m, func(e *Entry) { e.Excluded = true })
		}
	}
	s.upcoming = upcoming{additional: s.Usable().All()[1:], backlogsDue: s.ListBacklogsDue()}
	if was.unrecorded && was.roster != nil && (!s.first.Several() || !maps.Equal(was.roster.decodedNames(), s.Roster.decodedNames())) {
		s.Interim = true
		return s.loadMembers(ctx, interimRoster(was, s.catalog))
	}
	return nil
}

// loadMembers makes the roster's tables those of the set.
func (s *Set) loadMembers(ctx context.Context, roster Roster) (err error) {
	s.Roster = roster
	s.Members = []*Member{{Table: join(s.first, nil).All()[0]}}
	var published, existing []*Member
	for _, oid := range roster.OIDs() {
		if oid == s.first.Layout.OID || roster[oid].Left {
			continue
		}
		name := cmp.Or(s.catalog[oid].name, roster[oid].Name)
		m := &Member{Table: s.first.WithTables([]outbox.Table{{Schema: name.Schema, Name: name.Table,
			Layout: outbox.Layout{OID: oid}, Naming: event.Naming{Prefix: roster[oid].Name.Prefix()}}}).All()[1]}
		s.Members = append(s.Members, m)
		switch {
		case roster[oid].Dropped:
			err = m.readSecret(ctx, s.conn)
		case s.catalog[oid].isMember():
			published = append(published, m)
			existing = append(existing, m)
		default:
			existing = append(existing, m)
			err = m.inspectForDecoding(ctx, s.conn, s.first)
		}
		if err != nil {
			return err
		}
	}
	err = inspectMembers(ctx, s.conn, s.first, published)
	s.Table = join(s.first, existing)
	return err
}

// noteProblems puts into the roster why tables can't be used.
func (s *Set) noteProblems(ctx context.Context) error {
	for _, m := range s.Members {
		problem := m.Fault
		if problem == nil && s.Entry(m).BacklogDue {
			problem = probeRows(ctx, s.conn, m.Table)
		}
		if problem == nil {
			continue
		}
		if !isTableFault(problem) {
			return problem
		}
		s.update(m, func(e *Entry) {
			e.BacklogDue = true
			e.Problem, e.Remedy = explainFault(problem)
		})
	}
	return nil
}

// Entry returns the durable state of a member.
func (s *Set) Entry(m *Member) Entry { return s.Roster[m.Table.Layout.OID] }

func (s *Set) update(m *Member, change func(*Entry)) {
	if e, listed := s.Roster[m.Table.Layout.OID]; listed {
		change(&e)
		s.Roster[m.Table.Layout.OID] = e
	}
}

// Recorded returns the roster that the checkpoint has.
func (s *Set) Recorded() Roster { return s.recorded.roster }

// Usable returns the tables that exist, have no fault and aren't leaving.
func (s *Set) Usable() outbox.Table {
	if s.Roster == nil {
		return s.Table
	}
	return join(s.first, slices.DeleteFunc(slices.Clone(s.Members[1:]), func(m *Member) bool {
		e := s.Entry(m)
		return m.Fault != nil || e.Dropped || e.Excluded || e.LeavesAt != 0
	}))
}

// HasFaultyTables reports whether Usable leaves out a table that can come back.
func (s *Set) HasFaultyTables() bool {
	return slices.ContainsFunc(s.Members, func(m *Member) bool { return m.Fault != nil })
}

// Signers returns the tables that exist, and whose requests and emitted events are taken from the slot.
func (s *Set) Signers() (tables []outbox.Table) {
	for _, m := range s.Members {
		if e := s.Entry(m); !e.Dropped && !e.Excluded && !m.SecretHidden {
			tables = append(tables, m.Table)
		}
	}
	return tables
}

// Begin records the roster, or returns ErrChanged if the facts have changed since Load. epoch returns the one that
// the session has claimed last.
func (s *Set) Begin(ctx context.Context, epoch func() int64) error {
	now, err := readRecord(ctx, s.conn, s.first)
	if err != nil {
		return err
	}
	if !maps.Equal(now.roster, s.recorded.roster) || now.unrecorded && !s.recorded.unrecorded && !maps.Equal(s.Roster, now.roster) {
		return ErrChanged
	}
	if now.follows != s.recorded.follows || now.unrecorded && now.follows != followsOf(s.first) {
		return ErrChanged
	}
	hasOtherHistory := now.describeEarlier(s.configured).Digest != s.earlier.Digest || now.history.Consent != s.recorded.history.Consent
	if hasOtherHistory || now.needsInterim(s.first) && !s.Interim {
		return ErrChanged
	}
	s.recorded.history = now.history
	s.epoch = epoch
	return s.save(ctx)
}

func (s *Set) save(ctx context.Context) error {
	if maps.Equal(s.Roster, s.recorded.roster) {
		return nil
	}
	err := writeRoster(ctx, s.conn, s.first, s.epoch(), s.recorded.roster, s.Roster)
	if err == nil {
		s.recorded.roster = maps.Clone(s.Roster)
	}
	return err
}
