package mapping

import (
	"fmt"
	"strings"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
)

// ChecksVersions reports whether an outcome is written only to a row that still gives the event's message.
func (t Table) ChecksVersions() bool { return t.Columns.FollowsRows || t.Deletes }

// Xmin returns the transaction that wrote the row. It is null if the role may not read that.
func (t Table) Xmin() string {
	if t.NoSystemColumns {
		return "null::xid"
	}
	return "e.xmin"
}

// WholeRow returns the columns for a subquery that stands for the table. They include xmin, on which a row's state can depend.
func (t Table) WholeRow() string { return "*, " + t.Xmin() + " as xmin" }

// Digest returns the row's rowversion.Digest in hex, in a session with postgres.OutputSettings.
func (t Table) Digest() string {
	var values []string
	bound := binding.New(t.Columns, &event.Event{})
	for _, field := range bound.Fields {
		value := t.Value(field)
		switch {
		case !binding.IsVersioned(field):
			continue
		case t.Types[field.Name] == "": // an optional column that the table lacks
			value = "null::bytea"
		case field.Usual != "payload" || !t.Columns.Bytea():
			value = "pg_catalog.convert_to(" + value + ", 'UTF8')"
		}
		values = append(values, "coalesce("+value+` || E'\\x00'::bytea, E'\\x01')`) // also with standard_conforming_strings off
	}
	for _, constant := range bound.Constants { // in hex, since the database's encoding may lack its characters
		values = append(values, fmt.Sprintf(`E'\\x%x00'::bytea`, constant.Value))
	}
	return "pg_catalog.encode(pg_catalog.substr(pg_catalog.sha256(" + strings.Join(values, " || ") + "), 1, 16), 'hex')"
}

// Version returns the row's version in its stored form, with the cheapest proof that the role can read.
func (t Table) Version() string {
	if t.NoSystemColumns {
		return t.Digest() + " || '/'"
	}
	return "'/' || e.xmin::text"
}

// HasVersion returns the condition that the row has a version, which is given in its stored form. Every row has a null one.
func (t Table) HasVersion(version string) string {
	return "case when coalesce(" + version + ", '') = '' or " + t.Xmin() + "::text = " + xminOf(version) + " then true when " +
		digestOf(version) + " = '' then false else " + t.Digest() + " = " + digestOf(version) + " end"
}

// HasVersionIn is HasVersion for a list with the columns id and version. Postgres hashes the list, and computes a digest only
// where xmin proves nothing. The list goes through array_agg and unnest so that it looks small enough for a hash table.
//
// Don't use array(select ...) here. If a row changes before it is locked, Postgres checks the condition again. If only that check
// runs such a subquery, Postgres forgets its result, and crashes at the next changed row in another partition.
//
// Source: EvalPlanQualBegin in src/backend/executor/execMain.c; seen on 15.18.
func (t Table) HasVersionIn(list string) string {
	id := t.ID() + ` collate "default"`
	isListed := func(value, part string) string {
		return "(" + id + ", " + value + ") in (select unnest(array_agg(id)), unnest(array_agg(" + part + ")) from " + list + ")"
	}
	hasXmin := "false"
	if !t.NoSystemColumns {
		hasXmin = isListed("e.xmin::text", xminOf("version"))
	}
	return "case when " + hasXmin + " then true when " + id + " in (select unnest(array_agg(id)) from " + list + " where version = '') then true else " +
		isListed(t.Digest(), digestOf("version")) + " end"
}

func digestOf(version string) string { return "pg_catalog.split_part(" + version + ", '/', 1)" }

func xminOf(version string) string { return "pg_catalog.split_part(" + version + ", '/', 2)" }

// Changed is the state of a row that would take an outcome if it had the event's version.
const Changed = "changed"

// StateUnless returns a state of the row, or Changed if the row is pending or failed and the condition doesn't hold.
func StateUnless(state, hasVersion string) string {
	return "case when " + state + " not in ('pending', 'failed') then " + state + " when " + hasVersion + " then " + state + " else '" + Changed + "' end"
}
