package sweep

import (
	"context"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// readMarkers returns the rule of mapping.Table.Marker as conditions that an index can serve. Each begins with its column of
// the row e. usual has only the condition for the value that the application writes; nil: that is not known, or there is no other.
func readMarkers(ctx context.Context, conn postgres.Queryer, t outbox.Table) (complete, usual []string, err error) {
	m := t.Mapping()
	marker := "status"
	switch {
	case !t.Columns.AsIs:
		return []string{"e.status = 'pending'"}, nil, nil
	case !m.HasMarker():
		return []string{"true"}, nil, nil
	case !m.Has("status"):
		marker = "published_at"
	}
	var notNull bool
	var placeholder *string // the column's default, if that is a literal
	var cast string         // a domain over an enum has no operators
	err = conn.QueryRow(ctx, `select not_null, literal, case when domains <> '{}' and exists (select from pg_catalog.pg_enum where enumtypid = base) then '::' || base::regtype else '' end
		from pg_catalog.pg_attribute a, lateral `+postgres.TypeOfColumn+` declared where attrelid = $1::text::regclass and attname = $2`,
		t.String(), t.Columns.Name(marker)).Scan(&notNull, &placeholder, &cast)
	column := "e." + t.Column(marker) + cast
	switch {
	case marker == "status":
		var values []string
		for _, value := range t.Columns.Statuses.Pending {
			values = append(values, quote.Literal(value))
		}
		complete = []string{column + " IN (" + strings.Join(values, ", ") + ")"}
		usual = slices.Clone(complete)
	case slices.Contains(mapping.IntegerTypes, m.Types[t.Columns.Name(marker)]):
		complete = []string{column + " <= 0"}
	default:
		complete = []string{column + " < '1971-01-01 00:00+00'", column + " >= '9999-01-01 00:00+00'"}
	}
	if !notNull {
		complete = slices.Insert(complete, 0, column+" IS NULL")
	}
	switch {
	case marker == "status":
	case placeholder != nil:
		usual = []string{column + " = " + *placeholder}
	case !notNull:
		usual = complete[:1]
	}
	return complete, usual, err
}
