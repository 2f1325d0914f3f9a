package rowread

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/message"
)

// SubjectSample is a subject that rows have.
type SubjectSample struct {
	Subject   string
	ID        string // of one such row, as the relay knows it; a pending one if there is any
	IsPending bool
	IsParked  bool  // all its rows are, among those that were read
	Rows      int64 // among those that were read
}

// Bounds of a sample of one table, so that its cost doesn't grow with the table.
const (
	sampledRows     = 2000
	sampledPages    = 64
	sampledSubjects = 200
)

// SampleSubjects returns the subjects of the rows with the highest and the lowest ids, and of those on the table's last pages, where new rows
// with random ids are. Of the lowest ids, only pending rows count. A table that can't be read adds to the error, and the others are still read.
func SampleSubjects(ctx context.Context, conn *pgx.Conn, tables outbox.Table, message message.Config) (samples []SubjectSample, err error) {
	failures, err := postgres.ReadEach(ctx, conn, tables.All(), func(ctx context.Context, conn postgres.Queryer, t outbox.Table) (failure, _ error) {
		r := newSubjectReader(t, message)
		rows, _ := conn.Query(ctx, selectSample(t, r.values))
		return r.visitRows(rows, func(sample SubjectSample) error {
			samples = append(samples, sample)
			return nil
		}), nil
	})
	return samples, cmp.Or(err, cmp.Or(failures...))
}

// VisitChosenSubjects visits all subjects of the rows that a replay has chosen. None counts as pending.
func VisitChosenSubjects(ctx context.Context, conn *pgx.Conn, t outbox.Table, chosen outbox.Selection, message message.Config,
	visit func(SubjectSample) error) error {
	r := newSubjectReader(t, message)
	m := t.Mapping()
	values := strings.Join(r.values, ", ")
	condition, args := t.ChosenCondition(chosen)
	return postgres.RetryLocked(ctx, postgres.CommandLockLimit, func() error { // a lock conflict comes before the first row
		rows, _ := conn.Query(ctx, `select min(`+m.ID()+`), false, false, count(*), `+values+` from `+m.Name+` e where `+condition+` group by `+values, args)
		return r.visitRows(rows, visit)
	})
}

// subjectReader makes subjects from only the columns that the template names.
type subjectReader struct {
	table   outbox.Table
	message message.Config
	values  []string // the SQL of these columns, after a constant that keeps the list from being empty
	dest    []any    // for a sample's id, state and count, and the values
	sample  SubjectSample
	event   event.Event
}

func newSubjectReader(t outbox.Table, config message.Config) *subjectReader {
	config.Columns = t.Columns
	r := &subjectReader{table: t, message: config, values: []string{"null::text"}}
	r.dest = []any{&r.sample.ID, &r.sample.IsPending, &r.sample.IsParked, &r.sample.Rows, nil}
	for _, field := range binding.New(t.Columns, &r.event).Fields {
		if slices.ContainsFunc(config.Subject, func(token message.Token) bool { return t.Columns.Find(&r.event, token.Column) == field.Value }) {
			r.values = append(r.values, "left("+t.Mapping().Value(field)+", 4096)")
			r.dest = append(r.dest, field.Value)
		}
	}
	return r
}

// visitRows leaves out the rows that can have no subject.
func (r *subjectReader) visitRows(rows pgx.Rows, visit func(SubjectSample) error) error {
	_, err := pgx.ForEachRow(rows, r.dest, func() error {
		r.sample.ID = r.table.Naming.Name(r.sample.ID)
		r.event.ID = []byte(r.sample.ID)
		r.sample.Subject = message.Subject(r.message, &r.event)
		if r.sample.Subject == "" {
			return nil
		}
		return visit(r.sample)
	})
	return fault.Wrap(err, "check the subjects of %s", r.table)
}

// selectSample returns the statement of SampleSubjects for one table.
func selectSample(t outbox.Table, values []string) string {
	m := t.Mapping()
	names := make([]string, len(values))
	for i := range names {
		names[i] = fmt.Sprint("value_", i)
	}
	isPending := fmt.Sprintf("(%t and %s = 'pending' and %s) is true", t.Mode != outbox.Keep, m.State(), m.IsDue())
	rows := `select ` + m.ID() + `, ` + isPending + ` as is_pending, (` + m.State() + ` = 'failed') is true, ` +
		strings.Join(values, ", ") + ` from ` + m.Name + ` e`
	sample := fmt.Sprintf(`(%s limit %d)`, rows, sampledRows)
	if !m.Unindexed {
		sample = fmt.Sprintf(`(%s order by e.%s desc limit %d) union all select * from (%[1]s order by e.%[2]s limit %[3]d) as oldest where is_pending`,
			rows, t.Column("id"), sampledRows)
	}
	if !m.NoSystemColumns && (m.Unindexed || !m.IsOrderedByID()) {
		sample += fmt.Sprintf(` union all %s where e.ctid >= (select pg_catalog.format('(%%s,0)', greatest(longest - %d, 0))::tid from %s as size)`,
			rows, sampledPages, postgres.TableSize("pg_catalog.to_regclass("+quote.Literal(t.String())+")"))
	}
	return fmt.Sprintf(`select coalesce(min(id) filter (where is_pending), min(id)), bool_or(is_pending), bool_and(is_parked), count(*), %s
		from (%s) as sample (id, is_pending, is_parked, %[1]s) group by %[1]s order by 2 desc, pg_catalog.hashtext(min(id)) limit %[3]d`,
		strings.Join(names, ", "), sample, sampledSubjects)
}
