package mapping

import (
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres"
)

// Assignment is a value, in SQL, that the relay writes to a column of the marker.
type Assignment struct{ Column, Value string }

// Assignments returns the writes that make the marker show a state. There are none if it can't, or needn't.
func (t Table) Assignments(state string) (set []Assignment) {
	values := []string{state}
	lists := t.Columns.Statuses
	if t.Columns.AsIs {
		values = map[string][]string{"pending": lists.Pending, "published": lists.Published, "failed": lists.Failed}[state]
		if t.ReadOnly || state == "pending" && lists.Failed == nil {
			return nil
		}
	}
	if state == "published" && t.Deletes {
		return nil
	}
	if len(values) > 0 {
		set = append(set, Assignment{t.Columns.Name("status"), quote.Literal(values[0])})
	}
	if state == "published" && t.Has("published_at") {
		set = append(set, Assignment{t.Columns.Name("published_at"), t.now()})
	}
	return set
}

// now returns the present time for the marker. A bigint has the unit of the row's creation time, or milliseconds.
func (t Table) now() string {
	switch {
	case t.isLocal("published_at"):
		return t.inZone("now()")
	case !t.isInteger("published_at"):
		return "now()"
	case t.typeOf("published_at") != "bigint":
		return "floor(extract(epoch from now()))"
	case t.isInteger("created_at"):
		return "floor(extract(epoch from now()) * coalesce(" + t.unitsPerSecond("created_at") + ", 1e3))"
	}
	return "floor(extract(epoch from now()) * 1e3)"
}

// Lock returns the locking clause for giving a row a state, with options such as SKIP LOCKED. It is empty if that
// doesn't write the row. A deletion conflicts even with the lock of a foreign key.
func (t Table) Lock(state, options string) string {
	switch {
	case state == "published" && t.Deletes:
		return " for update of e " + options
	case t.Assignments(state) == nil:
		return ""
	}
	return " for no key update of e " + options
}

// LockFirst returns an expression for WITH that changes no row, and takes the table locks for giving rows a state. It must come
// before any other use of the table in its transaction, also before the FROM clause of its own statement, which Postgres
// locks first for a prepared one. internal/postgres/locks.go says why.
//
// LOCK TABLE would need a privilege on all columns. The planner can't see that the subquery is false, so it also locks the
// partitions. within continues the condition, to leave some out.
func (t Table) LockFirst(name, state, within string) string {
	return name + " as (" + t.mark(state, "(select false)"+within) + ")"
}

// mark returns a statement that gives the rows a state, as far as their marker shows it. It returns id and done,
// which is false if a trigger has reverted the write.
func (t Table) mark(state, where string, more ...Assignment) string {
	set := joinAssignments(append(t.Assignments(state), more...))
	switch {
	case state == "published" && t.Deletes:
		return "delete from " + t.Name + " e where " + where + " returning " + t.ID() + " as id, true as done"
	case set == "":
		return "select " + t.ID() + " as id, true as done from " + t.Name + " e where " + where
	}
	return "update " + t.Name + " e set " + set + "\n\t\t\twhere " + where + " returning " + t.ID() + " as id, " + t.Marker() + " = '" + state + "' as done"
}

// PublishByHand returns the statement with which an operator records the rows of a condition as published.
func (t Table) PublishByHand(where string) string {
	if t.Deletes {
		return "DELETE FROM " + t.Name + " e WHERE " + where
	}
	return "UPDATE " + t.Name + " e SET " + joinAssignments(t.Assignments("published")) + " WHERE " + where
}

func joinAssignments(assignments []Assignment) string {
	set := make([]string, len(assignments))
	for i, a := range assignments {
		set[i] = postgres.Quote(a.Column) + " = " + a.Value
	}
	return strings.Join(set, ", ")
}

// Publish returns expressions for WITH that record the rows of a condition as published. The one called name has
// their ids, and whether each is done.
func (t Table) Publish(name, where string) string {
	sql := name + " as (" + t.mark("published", where) + ")"
	if t.Failures == "" {
		return sql
	}
	return sql + ", " + name + "_cleared as (delete from " + t.ownFailures() + " and exists (select from " + t.ownFailures() + `)
		and f.id = any (array(select id collate "default" from ` + name + " where done)))"
}

// Fail is Publish for parked rows. reasons and versions are jsonb objects with a member for each id. A failure without a
// version lasts until a retry.
func (t Table) Fail(name, where, reasons, versions string) string {
	if !t.Columns.AsIs {
		return name + " as (" + t.mark("failed", where, Assignment{"failed_at", "now()"}, Assignment{"failed_attempts", "e.failed_attempts + 1"},
			Assignment{"failed_reasons", "array_append(e.failed_reasons, " + reasons + " ->> (" + t.ID() + "))"}) + ")"
	}
	var column, value, update string
	if t.Columns.FollowsRows {
		column = ", version"
		value = ", " + versions + " ->> id"
		update = ", version = excluded.version"
	}
	return name + " as (" + t.mark("failed", where) + "), " + name + "_noted as (insert into " + t.Failures + ` as f (outbox, id, status, failed_at, failed_attempts, failed_reasons` + column + `)
		select distinct on (id) ` + t.regclass() + ", id, 'failed', now(), 1, array[" + reasons + " ->> id]" + value + " from " + name + ` where done
		on conflict (outbox, id) do update set status = 'failed', failed_at = now(), failed_attempts = f.failed_attempts + 1,
			failed_reasons = f.failed_reasons || excluded.failed_reasons` + update + ")"
}

// Retry returns the statement that does the work of outbox_retry for a table that is used as it is. A function would
// have to be replaced whenever the mapping changes. $1 is an Argument of at most 1000 ids, and ask is
// outbox_relay_ask. The results are the number of rows, and the LSN of the request.
//
// The statement avoids joins. If the planner expects one row, it picks a nested loop, which compares 1000 by 1000 ids. IS TRUE makes
// it use a hash table instead.
func (t Table) Retry(ask string) string {
	return `with ` + t.LockFirst("first_lock", "pending", "") + `,
		failed as materialized (select ` + t.ID() + ` as id, ` + t.Key() + ` as key, ` + t.Rank() + ` as at, ` + t.Attempts() + ` as attempts
			from ` + t.Name + ` e where ` + t.IsAmong("$1") + ` and ` + t.State() + ` = 'failed' order by 2` + t.Lock("pending", "") + `),
		reset as (` + t.mark("pending", t.IsAmong("array(select id from failed)")) + `),
		retried as (insert into ` + t.Failures + ` as f (outbox, id, status, retried_at, retried_attempts)
			select distinct on (id) ` + t.regclass() + `, id, 'pending', now(), attempts + 1 from failed
			where (id in (select id from reset where done)) is true order by id
			on conflict (outbox, id) do update set status = 'pending', retried_at = now(), retried_attempts = excluded.retried_attempts
				where f.retried_attempts < excluded.retried_attempts -- otherwise another retry came first
			returning id)
		select count(*), case when count(*) > 0 then ` + ask + `(` + t.regclass() + `, json_build_object('retry',
			json_agg(json_build_object('id', id, 'attempt', attempts + 1) order by at, key))::text)::text end
		from (select distinct on (id) * from failed) as once where (id in (select id from retried)) is true`
}
