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

// ShortLockWait is a lock_timeout well below the default deadlock_timeout, so that we give up before Postgres chooses a victim.
const ShortLockWait = "250ms"

// LimitLockWaits is the statement that keeps a connection from waiting long for one table while others have work.
const LimitLockWaits = `set lock_timeout = '` + ShortLockWait + `'`
