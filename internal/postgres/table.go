package postgres

import "github.com/jackc/pgerrcode"

// IsTableUnavailable reports whether a statement failed because its table is locked, was renamed, altered or
// dropped, or needs more locks than Postgres has left. Statements about other tables can still succeed.
func IsTableUnavailable(err error) bool {
	return HasCode(err, pgerrcode.LockNotAvailable, pgerrcode.UndefinedTable, pgerrcode.InvalidSchemaName, pgerrcode.UndefinedColumn, pgerrcode.OutOfMemory)
}

// IsTableUnreadable is IsTableUnavailable, and also true for a missing privilege.
func IsTableUnreadable(err error) bool {
	return IsTableUnavailable(err) || HasCode(err, pgerrcode.InsufficientPrivilege)
}

// IsTableOutOfReach reports whether a statement failed because a table, a column or a privilege is missing. Waiting doesn't help.
func IsTableOutOfReach(err error) bool {
	return HasCode(err, pgerrcode.UndefinedTable, pgerrcode.InvalidSchemaName, pgerrcode.UndefinedColumn, pgerrcode.InsufficientPrivilege)
}

// TableTree returns a subquery for the OIDs (relid) of a table and all its partitions. root is SQL for the table's OID.
// Unlike pg_partition_tree, it locks none of them, so it doesn't wait for the rewrite of a partition.
func TableTree(root string) string {
	return `(with recursive tree(relid) as (select ` + root + `::oid
			union all select i.inhrelid from tree t join pg_catalog.pg_inherits i on i.inhparent = t.relid)
			select relid from tree)`
}

// TableSize returns a subquery with one row: the pages of a table with all its partitions (pages), and those of the
// largest one (longest). root is SQL for the table's OID.
func TableSize(root string) string {
	return `(select coalesce(sum(pages), 0) as pages, coalesce(max(pages), 0) as longest from ` + TableTree(root) + ` t,
			lateral (select pg_catalog.pg_relation_size(t.relid) / pg_catalog.current_setting('block_size')::bigint) as s(pages))`
}
