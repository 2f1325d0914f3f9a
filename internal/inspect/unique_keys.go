package inspect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// uniqueKey is a unique index or an exclusion constraint.
type uniqueKey struct {
	Name      string // as in SQL
	Keys      string // its columns and expressions, as in SQL
	Predicate string // empty: it covers all rows
	Columns   []keyColumn
}

// keyColumn is a column that a key has, by itself or in an expression.
type keyColumn struct {
	Name        string
	IsGenerated bool // its default is a new value for each row
	IsConstant  bool // its default is a number, as for the version of a schema
	IsReference bool // it is the only column of a foreign key
}

// selectUniqueKeys lists the keys of the table $1, and those that only a partition has.
const selectUniqueKeys = `select i.indexrelid::regclass::text, keys, coalesce(pg_get_expr(indpred, indrelid), ''),
		(select jsonb_agg(jsonb_build_object('Name', attname,
				'IsGenerated', attidentity <> '' or attgenerated = '' and pg_get_expr(adbin, adrelid) ~* '(nextval|uuid|ulid|random|clock_timestamp)\w*\(',
				'IsConstant', pg_get_expr(adbin, adrelid) ~ '^[0-9]+$',
				'IsReference', exists (select from pg_constraint where conrelid = attrelid and contype = 'f' and conkey = array[attnum])))
			from pg_attribute left join pg_attrdef on (adrelid, adnum) = (attrelid, attnum)
			where attrelid = indrelid and (attnum = any (indkey[0:indnkeyatts - 1]) or indexprs::text like '%:varattno ' || attnum || ' %'))
	from pg_index i, lateral (select string_agg(pg_get_indexdef(indexrelid, n, true), ', ' order by n) from generate_series(1, indnkeyatts) n) k (keys)
	where indrelid = any (array(select relid from pg_partition_tree(to_regclass($1))) || to_regclass($1)) and (indisunique or indisexclusion)
		and not exists (select from pg_inherits where inhrelid = indexrelid)
	order by 1`

// Patterns for names in lower case and without underscores.
var (
	// eventIDNames identify one event, or its place among those of its aggregate.
	eventIDNames = regexp.MustCompile(`^((outbox|domain|integration|cloud|nats)?(event|evt|message|msg|outbox|envelope|ce)?(id|uuid|guid|ulid|identifier)|` +
		`(aggregate|agg|entity|stream|global)?(version|revision|(event)?(sequence|seq|position|offset))(number|num|no|nr)?)$`)
	// likelyIDNames can also identify an entity. They count only as the relay's id, or in a key that outlasts the row's publication.
	likelyIDNames = regexp.MustCompile(`idempoten|dedup|(event|message)id$|^(eventversion|(record|entry|external|public|publication|unique|notification|u)id)$`)
)

// CheckUniqueKeys describes the keys through which a row that is sent, and not marked yet, can absorb a later change: the application's
// INSERT ... ON CONFLICT then leaves nothing new to publish.
func CheckUniqueKeys(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	if t.Mode == outbox.Keep { // no write of the relay frees a key
		return nil
	}
	rows, _ := conn.Query(ctx, selectUniqueKeys, t.String())
	keys, err := pgx.CollectRows(rows, pgx.RowToStructByPos[uniqueKey])
	var names []string
	for _, key := range keys {
		if !slices.ContainsFunc(key.Columns, func(c keyColumn) bool { return key.identifiesEvent(c, t) }) {
			names = append(names, key.Name+" ("+key.Keys+")")
		}
	}
	if len(names) == 0 {
		return fault.Wrap(err, "read the unique keys of %s", t)
	}
	remedy := "insert a row for each change, with a serial or the event's own id in the key"
	if t.Columns.FollowsRows {
		remedy += "; or let ON CONFLICT DO UPDATE set the row to pending and change its message, as with a version in the payload"
	}
	return &fault.Error{What: fmt.Sprintf("a pending row of %s can absorb a later change through the unique key %s: "+
		"a row stays pending for a moment after it is sent, so ON CONFLICT can drop the next event", t, strings.Join(names, ", or ")),
		Remedy: "keep a key that differs for each event, or is meant to drop repeats. Otherwise " + remedy}
}

// identifiesEvent reports whether a later event has another value in this column of the key.
func (k uniqueKey) identifiesEvent(c keyColumn, t outbox.Table) bool {
	name := strings.ToLower(strings.ReplaceAll(c.Name, "_", ""))
	switch {
	case c.IsGenerated, c.Name == t.Columns.Name("created_at"), c.Name == t.Columns.Name("order"):
		return true
	case c.IsReference, c.IsConstant, c.Name == t.Columns.Name("aggregate_id"):
		return false
	}
	return eventIDNames.MatchString(name) || likelyIDNames.MatchString(name) && (c.Name == t.Columns.Name("id") || !k.endsWithPublication(t))
}

// endsWithPublication reports whether a row leaves the key when it is published.
func (k uniqueKey) endsWithPublication(t outbox.Table) bool {
	namesMarker := func(usual string) bool {
		return t.Mapping().Has(usual) && strings.Contains(k.Predicate, t.Columns.Name(usual))
	}
	return t.Mode == outbox.Delete || namesMarker("status") || namesMarker("published_at")
}
