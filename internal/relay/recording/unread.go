package recording

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/rowread"
)

// With OUTBOX_FOLLOW=rows, the inserts of one of several tables are left to the sweep while that table can't be read. A row that
// is deleted before the sweep loses its event. So the recorder stores the ids of these "unread" inserts before the checkpoint passes
// them, removes each id that gets an outcome, and reports those whose rows are gone.

const (
	// unreadCheckPause is the pause between two searches for the rows of unread inserts.
	unreadCheckPause = 500 * time.Millisecond
	// unreadCheckRows is how many rows of a table one search looks up.
	unreadCheckRows = 4096
)

// unreadLog keeps track of unread inserts. Other goroutines than the recorder's may use only hasEntries and, under mu, queued.
type unreadLog struct {
	set *unreadSet
	// earlierEnd is the end of WAL at the session's start. Below it, the slot can deliver an earlier session's unread insert again.
	earlierEnd pglogrepl.LSN
	// hasEntries says whether the set had any at the last write.
	hasEntries atomic.Bool

	mu sync.Mutex
	// queued has the ids of events that are not in the set yet.
	queued []string
}

// NoteUnread implements pipeline.Journal.
func (r *Recorder) NoteUnread(id string) {
	r.unread.mu.Lock()
	defer r.unread.mu.Unlock()
	r.unread.queued = append(r.unread.queued, id)
}

// removeFinished removes the inserts that the items report as published or parked. run is the suffix of ids in the current sweep.
// A new insert that reuses an id is another event, and removes nothing.
func (l *unreadLog) removeFinished(tables outbox.Table, items []tracker.Item, run string) {
	if len(l.set.tables) == 0 {
		return
	}
	var ids []string
	for _, item := range withRowIDs(items, run) {
		isFromTable := item.XID == 0
		if item.Outcome != tracker.Skipped && (isFromTable || item.Position.Commit < l.earlierEnd) {
			ids = append(ids, string(item.ID))
		}
	}
	for _, part := range tables.Parts(ids) {
		l.set.remove(part.Table.Layout.OID, part.IDs)
	}
}

// addQueued moves the queued ids into the set.
func (l *unreadLog) addQueued(tables outbox.Table) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queued) == 0 {
		return
	}
	for _, part := range tables.Parts(l.queued) {
		for _, id := range part.IDs {
			l.set.add(part.Table.Layout.OID, part.Table.String(), id)
		}
	}
	l.queued = nil
}

// write brings the checkpoint's record up to date.
func (l *unreadLog) write(ctx context.Context, db *endpoints.Database) error {
	l.addQueued(db.Table)
	l.hasEntries.Store(len(l.set.tables) > 0)
	if !l.set.isDirty {
		return nil
	}
	facts, err := readFacts(ctx, db)
	if err != nil {
		return err
	}
	record := l.set.summarize()
	if err := facts.NoteUnreadInserts(ctx, db.Store.Epoch(), record); err != nil {
		return err
	}
	l.set.noteStored(record)
	return nil
}

// CheckUnread is the step of the job that looks for the rows of unread inserts, and reports those that are gone.
func (r *Recorder) CheckUnread(ctx context.Context) (time.Duration, error) {
	if !r.unread.hasEntries.Load() {
		return unreadCheckPause, nil
	}
	return unreadCheckPause, r.Maintain(ctx, "unread inserts", func(ctx context.Context, db *endpoints.Database) error {
		// A missing row proves nothing while its event may be in flight, or may still come from the slot.
		if len(r.rounds.batch.Left()) > 0 || r.tracker.Safe() < r.unread.earlierEnd || db.Tables.Interim {
			return nil
		}
		existing := slices.DeleteFunc(slices.Clone(db.Table.All()), func(t outbox.Table) bool { return r.unread.set.tables[t.Layout.OID] == nil })
		unreadable := rowread.ListUnreadable(ctx, db.SQL, existing)
		for oid := range r.unread.set.tables {
			if slices.Contains(unreadable, oid) {
				continue
			}
			if err := r.checkUnreadTable(ctx, db, oid); err != nil && !db.FailsAlone(err) {
				return err
			}
		}
		return r.unread.write(ctx, db)
	})
}

// checkUnreadTable looks up some of a table's unread inserts. It keeps only those that a sweep will publish, and reports those
// without a row. If the relay no longer has the table, no row is found.
func (r *Recorder) checkUnreadTable(ctx context.Context, db *endpoints.Database, oid uint32) (err error) {
	unread := r.unread.set.tables[oid]
	ids := unread.sampleIDs(unreadCheckRows)
	naming := event.Naming{Prefix: unread.name + ":"}
	var isSweepable map[string]bool
	tables := db.Table.All()
	if i := slices.IndexFunc(tables, func(t outbox.Table) bool { return t.Layout.OID == oid }); i >= 0 {
		if r.rows.faulty[tables[i].String()] { // a new session begins once it is fixed
			return nil
		}
		naming = tables[i].Naming
		if isSweepable, err = rowread.ReadSweepable(ctx, db.SQL, tables[i], ids); err != nil {
			return err
		}
	}
	var vanished []string
	for _, id := range ids {
		if _, hasRow := isSweepable[id]; !hasRow {
			vanished = append(vanished, naming.Name(id))
		}
	}
	if err := r.reportVanished(ctx, db, vanished); err != nil {
		return err
	}
	r.unread.set.remove(oid, slices.DeleteFunc(ids, func(id string) bool { return isSweepable[id] && db.Table.Columns.FollowsRows }))
	if !unread.hasUntracked {
		return nil
	}
	r.report.Log.Warn("events may be lost: their table couldn't be read, and the relay skipped more rows than it can track", "table", unread.name,
		"remedy", "nothing is lost unless pending rows were deleted; `outbox-relay status` has the steps")
	if err := r.incidents.store(ctx, db, provenance.UntrackedRows, []string{unread.name}); err != nil {
		return err
	}
	r.unread.set.forgetUntracked(oid)
	return nil
}

func (r *Recorder) reportVanished(ctx context.Context, db *endpoints.Database, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	for some := range slices.Chunk(ids, 100) {
		r.report.Log.Error("events may be lost: their table couldn't be read, and now their rows are not found", "ids", some,
			"remedy", "if consumers lack these events, insert them again; `outbox-relay status` has the steps")
	}
	return r.incidents.store(ctx, db, provenance.VanishedRows, ids)
}
