package outbox

import (
	"github.com/jackc/pglogrepl"
)

// CommitView shows which commits other sessions could see at one moment, and whether standbys must have them, too.
type CommitView struct {
	Snapshot Snapshot
	// WALEnd is the insert position, which is after every commit that the snapshot sees.
	WALEnd pglogrepl.LSN
	// HasStandbys is true if synchronous_standby_names is set.
	HasStandbys bool
}

// CommitViewColumns are the columns that CommitView.ScanTargets reads. Every role may select them.
const CommitViewColumns = `pg_catalog.pg_current_snapshot()::text as commits_seen, pg_catalog.pg_current_wal_insert_lsn()::text,
	pg_catalog.current_setting('synchronous_standby_names') <> ''`

// ScanTargets returns the arguments with which Scan fills the view from CommitViewColumns.
func (v *CommitView) ScanTargets() []any { return []any{&v.Snapshot, &v.WALEnd, &v.HasStandbys} }
