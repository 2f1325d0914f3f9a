package ops

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

// finder finds the problems of one kind without the relay.
type finder struct {
	kind *problem.Kind
	find func(context.Context, *inspection) ([]*fault.Error, error)
	// firstHand says that a running relay follows this kind by itself, so that its survey leaves it out.
	firstHand bool
}

// inspection has the connection of the finders, and the facts that were read over it and from NATS.
type inspection struct {
	admin      Admin        // its Table leaves out the tables that can't be used
	configured outbox.Table // all tables
	conn       *pgx.Conn
	status     *Status
	facts      *provenance.Record // empty without a checkpoint
	maxPages   int                // that the search for passed rows may read
	blocked    bool               // a problem stops all events
}

// finders has all finders. Status and doctor run them all, wait those whose kind ends it, and a relay those that it
// doesn't follow first-hand. Kinds that stop all events come first.
var finders = []finder{
	{problem.SlotUnusable, fromFacts((*Status).findUnusableSlot), true},
	{problem.NoRelay, fromFacts((*Status).findIdleSlot), true},
	{problem.NotAdvancing, fromFacts((*Status).findStandstill), true},
	{problem.StreamMismatch, fromFacts((*Status).findStreamMismatch), true},
	{problem.StreamRefuses, fromFacts((*Status).findStreamFault), true},
	{problem.StreamGap, findStreamGaps, false},
	{problem.RowsPassed, findPassedRows, false},
	{problem.Skipped, inTables(findSkips), false},
	{problem.UnknownStatuses, inRows(findUnknownStatuses), false},
	{problem.Parked, fromFacts((*Status).findParked), false},
	{problem.ParkedWithoutRow, fromFacts((*Status).findKept), false},
	{problem.ParkedRowsLost, inRows(inspect.FindLostParkedRows), false},
	{problem.TableUnpublished, findUnpublishedTables, true},
	{problem.TableMissing, findMissingTable, false},
	{problem.TableFailing, func(_ context.Context, in *inspection) ([]*fault.Error, error) { return in.status.failingTables, nil }, true},
	{problem.EventsDeferred, inTables(findDeferred), true},
	{problem.SlotAtRisk, fromFacts((*Status).findSlotAtRisk), false},
	{problem.StandbyNames, findStandbyNames, true},
	{problem.ReadOnly, findReadOnly, false},
	{problem.ForeignMessages, fromFacts((*Status).findForeignMessages), false},
	{problem.OtherPublishers, fromFacts((*Status).findOtherPublishers), false},
	{problem.StreamShared, fromFacts((*Status).findSharedStream), true},
	{problem.OtherMarks, inTables(findOtherPublisher), false},
	{problem.MarksRefused, fromFacts((*Status).findRefusedMarks), false},
	{problem.RowsLocked, fromFacts((*Status).findLockedRows), false},
	{problem.HTTPUnserved, findTakenAddress, true},
	{problem.ConsumerStuck, inConsumers(describeStuck), false},
	{problem.ConsumerMissing, inConsumers(describeMissing), false},
}

// hasFinder reports whether a command finds problems of this kind by itself.
func hasFinder(k *problem.Kind) bool {
	return k == problem.NotChecked || slices.ContainsFunc(finders, func(f finder) bool { return f.kind == k })
}

// inspect connects, reads the facts that cost little, and lets do continue with them.
func (a Admin) inspect(ctx context.Context, settings map[string]string, do func(*inspection) error) error {
	a.onlyReads, a.inspects = true, true
	a.lockLimit = postgres.CheckLockLimit
	return a.use(ctx, settings, func(conn *pgx.Conn) error {
		var in *inspection
		err := a.retryLocked(ctx, func() (err error) {
			in, err = a.newInspection(ctx, conn)
			return err
		})
		if err != nil {
			return err
		}
		return do(in)
	})
}

// commandPages is how many pages a command may read in search of passed rows.
const commandPages = 10_000

func (a Admin) newInspection(ctx context.Context, conn *pgx.Conn) (*inspection, error) {
	s := &Status{Table: a.Table.Schema + "." + a.Table.Name, AfterPublish: string(a.Table.Mode), Failures: []outbox.FailedRow{}}
	progress, err := checkpoint.NewStore(conn, a.Table).Progress(ctx)
	if err != nil {
		return nil, err
	}
	slot, err := replication.FindSlot(ctx, conn, a.Table.Slot)
	if err != nil {
		return nil, err
	}
	s.take(slot, progress)
	in := &inspection{admin: a, configured: a.Table, conn: conn, status: s, facts: &provenance.Record{}, maxPages: commandPages}
	database, err := postgres.Value[string](ctx, conn, `select pg_catalog.current_database()`) // the URL may not name it
	if slot != nil {
		s.slotFault = slot.Check(database)
	}
	if err == nil && s.Checkpoint != nil {
		in.facts, err = provenance.Read(ctx, conn, a.Table)
	}
	if err != nil {
		return nil, err
	}
	s.failingTables, in.admin.Table, err = readTableProblems(ctx, conn, a.Table)
	return in, err
}

// tableFinder looks for faults in the tables of a relay.
type tableFinder func(context.Context, *pgx.Conn, outbox.Table) ([]*fault.Error, error)

func inTables(find tableFinder) func(context.Context, *inspection) ([]*fault.Error, error) {
	return func(ctx context.Context, in *inspection) ([]*fault.Error, error) {
		return find(ctx, in.conn, in.admin.Table)
	}
}

// inRows is inTables for a finder that reads the outbox. If the rows could not be counted, it would fail as slowly.
func inRows(find tableFinder) func(context.Context, *inspection) ([]*fault.Error, error) {
	return func(ctx context.Context, in *inspection) ([]*fault.Error, error) {
		if in.status.Rows.Error != nil {
			return nil, nil
		}
		return find(ctx, in.conn, in.admin.Table)
	}
}

// fromFacts returns a finder that needs only the facts. judge returns nil if they show no problem.
func fromFacts(judge func(*Status) *fault.Error) func(context.Context, *inspection) ([]*fault.Error, error) {
	return func(_ context.Context, in *inspection) ([]*fault.Error, error) { return listOf(judge(in.status)), nil }
}

func listOf(f *fault.Error) []*fault.Error {
	if f == nil {
		return nil
	}
	return []*fault.Error{f}
}

// run runs the finders that are wanted. One that fails is a problem too, since nothing may be claimed without a check.
func (in *inspection) run(ctx context.Context, isWanted func(finder) bool) (found []problem.Problem) {
	for _, f := range finders {
		if !isWanted(f) {
			continue
		}
		var faults []*fault.Error
		err := in.admin.retryLocked(ctx, func() (err error) {
			faults, err = f.find(ctx, in)
			return err
		})
		if err != nil {
			found = append(found, notChecked(f.kind, "not checked: "+fault.Of(err).What, fault.Of(err).Remedy))
			continue
		}
		for _, one := range faults {
			found = append(found, problem.FromFault(f.kind, one))
			in.blocked = in.blocked || f.kind.Effect == problem.BlocksAll
		}
	}
	found = append(found, in.status.findUnreadFacts()...)
	problem.Sort(found)
	return found
}

// notChecked says that problems of a kind may have gone unnoticed. The kind's name is its subject.
func notChecked(kind *problem.Kind, what, remedy string) problem.Problem {
	p := problem.FromFault(problem.NotChecked, &fault.Error{What: what, Remedy: remedy})
	p.Subject = kind.Name
	return p
}

// findPassedRows needs a relay that advances, and rows that show their outcomes. If all events are stopped, another
// finder has said so.
func findPassedRows(ctx context.Context, in *inspection) ([]*fault.Error, error) {
	if in.blocked || in.status.Checkpoint == nil || in.admin.Table.Mode == outbox.Keep || in.status.Rows.Error != nil {
		return nil, nil
	}
	return inspect.FindPassedRows(ctx, in.conn, in.admin.Table, in.maxPages, !in.admin.leavesRowsOut())
}

func findUnpublishedTables(ctx context.Context, in *inspection) (found []*fault.Error, _ error) {
	names, err := tableset.Unpublished(ctx, in.conn, in.configured)
	if len(names) > 0 {
		found = listOf(describeUnpublished(names))
	}
	return found, err
}

func describeUnpublished(names []string) *fault.Error {
	return &fault.Error{What: "not published: " + strings.Join(names, ", "), Remedy: "their events stay pending: `outbox-relay migrate`",
		Shell: "outbox-relay migrate"}
}

func findMissingTable(_ context.Context, in *inspection) ([]*fault.Error, error) {
	if in.admin.missingTable == nil {
		return nil, nil
	}
	return listOf(&fault.Error{What: in.admin.missingTable.What}), nil
}

func findStandbyNames(ctx context.Context, in *inspection) ([]*fault.Error, error) {
	names, err := postgres.ReadStandbyNames(ctx, in.conn)
	if err != nil || !names.MatchesRelay() {
		return nil, err
	}
	return listOf(names.Fault()), nil
}

func findReadOnly(ctx context.Context, in *inspection) ([]*fault.Error, error) {
	if readOnly, err := postgres.IsReadOnlyByDefault(ctx, in.conn); !readOnly {
		return nil, err
	}
	return listOf(&readOnlyFault), nil
}

// findTakenAddress reports that a relay which stays up can't serve, because another program listens on its address.
func findTakenAddress(ctx context.Context, in *inspection) ([]*fault.Error, error) {
	if !in.admin.StayUp || in.status.Relay != nil || !hasListener(ctx, in.admin.HTTP) {
		return nil, nil
	}
	return listOf(&fault.Error{What: "another program listens on OUTBOX_HTTP_ADDR, or the relay doesn't answer there: its metrics and probes are missing"}), nil
}
