package postgres

// CreateIndex returns the beginning of a statement that we advise, up to the table's name.
// Postgres can't index a partitioned table concurrently, so the advice needs IndexWarning, too.
func CreateIndex(isPartitioned bool) string {
	if isPartitioned {
		return "CREATE INDEX ON "
	}
	return "CREATE INDEX CONCURRENTLY ON "
}

// IndexWarning returns a remark that belongs before such a statement. It begins with a space, or is empty.
func IndexWarning(isPartitioned bool) string {
	if !isPartitioned {
		return ""
	}
	return " (inserts wait while a partitioned table is indexed: if it is large, first build the same index CONCURRENTLY on each partition)"
}
