package mapping

// This file has the rule by which a row is dated. An xmin from before a moment proves that the row is older. A later xmin proves
// a later write, unless it is that of a rewrite: ALTER COLUMN TYPE and REPACK (CONCURRENTLY) copy all rows under their own
// transaction id. Only its creation time can date such a row. provenance.Clock applies the rule to rows that were already read.

import (
	"fmt"
	"time"

	"outbox-relay/internal/postgres"
)

// MaxSkew is how far a time can be off if its zone is wrong.
const MaxSkew = 15 * time.Hour

// Skew returns how far the rows' times can be off. It is 0 unless they lack a zone, and OUTBOX_TIME_ZONE names none.
func (t Table) Skew() time.Duration {
	if t.Columns.Zone == nil && (t.typeOf("created_at") == Timestamp || t.typeOf("published_at") == Timestamp) {
		return MaxSkew
	}
	return 0
}

// RewriteXIDs returns an SQL array of the transactions that may have rewritten the table or one of its partitions. These are
// the transactions that have written its catalog rows.
//
// A later GRANT or VACUUM FULL replaces the row in pg_class. But a rewrite also creates a new TOAST table, whose rows in
// pg_attribute stay until the next rewrite.
func (t Table) RewriteXIDs() string {
	return t.collectXIDs(`select c.xmin
		union all select xmin from pg_catalog.pg_attribute where attrelid in (c.oid, c.reltoastrelid)
		union all select xmin from pg_catalog.pg_index where indrelid = c.oid`)
}

// EvidentRewriteXIDs is RewriteXIDs without the transactions that have only created or altered a table. Without a TOAST table,
// a plain ALTER TABLE looks like a rewrite once relfilenode has changed.
func (t Table) EvidentRewriteXIDs() string {
	return t.collectXIDs(`select xmin from (select c.xmin where c.reltoastrelid = 0
			union all select xmin from pg_catalog.pg_attribute where attrelid = coalesce(nullif(c.reltoastrelid, 0), c.oid)) written
		where c.relfilenode <> c.oid`)
}

// collectXIDs returns an SQL array of the xmins that a query finds for the table and each partition. c is their row in pg_class.
func (t Table) collectXIDs(query string) string {
	return `array(select distinct found.xmin from ` + postgres.TableTree(t.regclass()) + ` tree,
		lateral (select xmin, oid, relfilenode, reltoastrelid from pg_catalog.pg_class where oid = tree.relid offset 0) c,
		lateral (` + query + ` offset 0) found)`
}

// MayBeRewritten returns the condition that the row's xmin may be that of a rewrite, and so doesn't date it.
func (t Table) MayBeRewritten() string { return "e.xmin = any (" + t.RewriteXIDs() + ")" }

// HasXminBefore returns the condition that the row was last written before a transaction.
func HasXminBefore(xid uint32) string { return precedes("e.xmin", fmt.Sprintf("'%d'::xid", xid)) }

// precedes returns the condition that one transaction id is older than a recent one. The age of a very old id has wrapped around.
func precedes(xid, recent string) string {
	return "pg_catalog.age(" + xid + ") not between 0 and pg_catalog.age(" + recent + ")"
}

// Predates returns an SQL boolean: the row is from before the moment that has this transaction id and time. It is null if a
// rewrite has left no way to tell. The time may be zero if it isn't known.
func (t Table) Predates(xid uint32, at time.Time) string {
	byXmin := "case when " + HasXminBefore(xid) + " then true when not " + t.MayBeRewritten() + " then false"
	if at.IsZero() {
		return byXmin + " end"
	}
	created := t.Time("created_at")
	isCreatedLater := created + " >= " + postgres.TimeLiteral(at.Add(t.Skew()))
	isCreatedEarlier := IsTimeSet(created, false) + " and " + created + " < " + postgres.TimeLiteral(at.Add(-t.Skew()))
	return byXmin + " when " + isCreatedLater + " then false" +
		" when " + isCreatedEarlier + " and e.xmin = any (" + t.EvidentRewriteXIDs() + ") then true end"
}

// sampledRows is how many rows wasTruncatedAfter reads in search of one that has survived.
const sampledRows = "1000"

// wasTruncatedAfter returns the condition that the table or partition of the row e was truncated after a transaction.
//
// The alias "file" is the row of pg_class whose xmin dates the present relfilenode. It is that of the TOAST table if there is
// one, since a GRANT replaces the table's own.
//
// TRUNCATE changes relfilenode, but so do a rewrite and VACUUM FULL. A rewrite also creates a new TOAST table, or, if there is
// none, leaves rows with file.xmin. VACUUM FULL leaves older rows.
func (t Table) wasTruncatedAfter(xid string) string {
	return `exists (select from pg_catalog.pg_class c
		join pg_catalog.pg_class file on file.oid = coalesce(nullif(c.reltoastrelid, 0), c.oid)
		where c.oid = e.tableoid and c.relfilenode <> c.oid and not ` + precedes("file.xmin", xid) + `
			and not exists (select from pg_catalog.pg_attribute where attrelid = c.reltoastrelid and xmin = file.xmin)
			and not exists (select from (select xmin from ` + t.Name + ` where tableoid = e.tableoid limit ` + sampledRows + `) survivor
				where ` + precedes("survivor.xmin", "file.xmin") + ` or c.reltoastrelid = 0 and survivor.xmin = file.xmin))`
}
