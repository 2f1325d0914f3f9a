package rowread

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping/binding"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
)

// SubjectSample is a subject that rows have.
type SubjectSample struct {
	Subject   string
	ID        string // of one such row, as the relay knows it; a pending one if there is any
	IsPending bool
}

// Bounds of a sample of one table, so that its cost doesn't grow with the table.
const sampledRows, sampledPages, sampledSubjects = 2000, 64, 200

// SampleSubjects returns the subjects of the rows with the highest and the lowest ids, and of those on the table's last pages, where new rows
// with random ids are. Of the lowest ids, only pending rows count. A table that can't be read adds to the error, and the others are still read.
func SampleSubjects(ctx context.Context, conn *pgx.Conn, tables outbox.Table, message sink.MessageConfig) (samples []SubjectSample, err error) {
	message.Columns = tables.Columns
	for _, t := range tables.All() {
		var e event.Event
		var sample SubjectSample
		values, dest := []string{"true"}, []any{&sample.ID, &sample.IsPending, nil}
		for _, field := range binding.New(t.Columns, &e).Fields {
			if slices.ContainsFunc(message.Subject, func(token sink.Token) bool { return t.Columns.Find(&e, token.Column) == field.Value }) {
				values, dest = append(values, "left("+t.Mapping().Value(field)+", 4096)"), append(dest, field.Value)
			}
		}
		rows, _ := conn.Query(ctx, selectSubjects(t, values), pgx.QueryExecModeDescribeExec)
		_, unread := pgx.ForEachRow(rows, dest, func() error {
			sample.ID = t.Naming.Name(sample.ID)
			e.ID = []byte(sample.ID)
			if sample.Subject = sink.Subject(message, &e); sample.Subject != "" {
				samples = append(samples, sample)
			}
			return nil
		})
		err = cmp.Or(err, fault.Wrap(unread, "read the subjects of %s", t))
	}
	return samples, err
}

// selectSubjects returns the statement that has an id, whether its row is pending, and the values, for each distinct list of values.
func selectSubjects(t outbox.Table, values []string) string {
	m, names := t.Mapping(), make([]string, len(values))
	for i := range names {
		names[i] = fmt.Sprint("value_", i)
	}
	isPending := fmt.Sprintf("(%t and %s = 'pending' and %s) is true", t.Mode != outbox.Keep, m.State(), m.IsDue())
	rows := `select ` + m.ID() + `, ` + isPending + ` as is_pending, ` + strings.Join(values, ", ") + ` from ` + m.Name + ` e`
	sample := fmt.Sprintf(`(%s limit %d)`, rows, sampledRows)
	if !m.Unindexed {
		sample = fmt.Sprintf(`(%s order by e.%s desc limit %d) union all select * from (%[1]s order by e.%[2]s limit %[3]d) as oldest where is_pending`,
			rows, t.Column("id"), sampledRows)
	}
	if !m.NoSystemColumns && (m.Unindexed || !m.IsOrderedByID()) {
		sample += fmt.Sprintf(` union all %s where e.ctid >= (select pg_catalog.format('(%%s,0)', greatest(longest - %d, 0))::tid from %s as size)`,
			rows, sampledPages, postgres.TableSize("pg_catalog.to_regclass("+postgres.Literal(t.String())+")"))
	}
	return fmt.Sprintf(`select coalesce(min(id) filter (where is_pending), min(id)), bool_or(is_pending), %s
		from (%s) as sample (id, is_pending, %[1]s) group by %[1]s order by 2 desc, pg_catalog.hashtext(min(id)) limit %[3]d`, strings.Join(names, ", "), sample, sampledSubjects)
}
