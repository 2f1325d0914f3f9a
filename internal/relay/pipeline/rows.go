package pipeline

import (
	"cmp"
	"errors"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// tableRows publishes the rows that the slot doesn't deliver: those of retries, replays and backfills. It runs in the goroutine
// that reads the slot.
//
// It works in batches. It first saves a batch's row ids in Postgres, and then sends the rows in that order, while no other
// event is in flight. After a crash, the relay can therefore compare the saved ids with the stream's last messages, to see how
// far the batch got.
type tableRows struct {
	publisher *publisher
	// rowReader is nil with OUTBOX_FOLLOW=inserts.
	rowReader *rowReader
	journal   Journal
	rows      Rows
	list      BacklogList
	report    telemetry.Reporter
	// terminal shows the progress bar of a backfill. If it is nil, progress is logged.
	terminal *progress.Terminal
	// backlog yields the ids of the rows to backfill. It is nil if there is no backfill, or if these ids are already stored in Postgres.
	backlog Backlog
	// number counts the rows of the backfill so far. It is used to number their messages.
	number uint64
	// released has the ids of the current page's rows that are parked as followers, and that their batch is to publish.
	released map[string]bool
}

// publishRequest publishes the rows of a retry or replay request, and waits until the results are recorded in Postgres. The
// argument "end" becomes the position of the last row.
//
// A retry skips rows whose status or number of attempts has changed since the request. This avoids duplicates, because a newer
// request may include the same rows.
func (t *tableRows) publishRequest(end event.Position, xid uint32, r event.Request) error {
	p := t.publisher
	if err := p.drain(); err != nil {
		return err
	}
	if err := p.gate.Await(p.ctx, xid, end.Commit); err != nil {
		return err
	}
	b := newBatch(findRequestedKind(r))
	b.rows.Run = r.Run
	b.rows.End = end
	states, err := t.rows.States(p.ctx, r.IDs, p.pages.chooseLockPolicy(b.kind))
	if errors.Is(err, errclass.ErrPostponed) {
		return p.skipRequest(end, xid)
	}
	// The rows can't be read: either an id is invalid in the database's encoding, or one of several outbox tables is
	// unreadable. Skip the request, so that it doesn't block all later events.
	if postgres.IsInvalidValue(err) || t.rows.FailsAlone(err) {
		t.ignoreRequest(err, end)
		t.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: end})
		return p.skipRequest(end, xid)
	}
	if err != nil {
		return err
	}
	for i, id := range r.IDs {
		if state, ok := states[id]; ok && (b.kind.sends == allRows || state.Status == "pending" && state.Attempts == r.Attempts[i]) {
			b.rows.IDs = append(b.rows.IDs, id)
			b.rows.Versions = append(b.rows.Versions, state.Version)
		}
	}
	t.reportRequest(b, len(r.IDs)-len(b.rows.IDs))
	if len(b.rows.IDs) == 0 {
		return p.skipRequest(end, xid)
	}
	return t.publishRequested(b)
}

func findRequestedKind(r event.Request) *rowKind {
	if r.Run != "" {
		return replayKind
	}
	return retryKind
}

// publishRequested publishes the rows of a retry, release or replay, and waits until the results are recorded in Postgres.
func (t *tableRows) publishRequested(b *batch) error {
	p := t.publisher
	// Read the size limits again: an event that was too large may fit now.
	if err := p.sender.Refresh(p.ctx); err != nil {
		return err
	}
	if err := t.journal.BeginBatch(p.ctx, b.rows); err != nil {
		return err
	}
	// Rerun the health checks afterwards. If the retry succeeds, their warning about parked events may be out of date.
	defer t.report.Board.AskForSurvey()
	return t.publishBatch(b, nil)
}

// reportRequest logs how many rows of a request are published, and how many are left out.
func (t *tableRows) reportRequest(b *batch, leftOut int) {
	if len(b.rows.IDs) > 0 {
		t.report.Log.Info("publishing requested rows", "source", string(b.kind.name), "events", len(b.rows.IDs), "position", b.rows.End.String(), "run", b.rows.Run)
	}
	if leftOut > 0 {
		t.report.Metrics.Unmatched.Add(float64(leftOut))
		t.report.Log.Warn("skipped requested rows: deleted or changed since",
			"source", string(b.kind.name), "left_out", leftOut, "position", b.rows.End.String(), "run", b.rows.Run)
	}
}

// ignoreRequest logs and counts a retry or replay request that is unreadable or wrongly signed. The relay carries on, since
// otherwise anybody could stop it with a bad request.
func (t *tableRows) ignoreRequest(err error, at event.Position) {
	t.report.Metrics.Unmatched.Inc()
	t.report.Log.Warn("ignored a request to publish rows", "error", err, "commit_lsn", at.Commit.String())
}

// resumeBatch publishes the rest of a batch that an earlier session left unfinished.
func (t *tableRows) resumeBatch(stored record.TableBatch) error {
	if err := t.journal.ResumeBatch(t.publisher.ctx, stored); err != nil {
		return err
	}
	kind, err := t.findStoredKind(stored)
	if err != nil {
		return err
	}
	t.report.Log.Info("resuming an unfinished batch of rows from the table", "source", string(kind.name), "events", len(stored.Left()))
	return t.publishBatch(&batch{rows: stored, kind: kind}, nil)
}

// findStoredKind returns the job of a saved batch. A release is saved like a retry, but only a release has followers among its rows.
func (t *tableRows) findStoredKind(stored record.TableBatch) (*rowKind, error) {
	kind := storedKinds[stored.Source]
	if kind != retryKind {
		return kind, nil
	}
	followers, err := t.publisher.holds.findFollowers(stored.Left())
	if len(followers) > 0 {
		kind = releaseKind
	}
	return kind, err
}

// publishBatch publishes the remaining rows of a batch, and waits until their outcomes are recorded in Postgres. The batch must
// have been saved with BeginBatch. The progress argument may be nil.
func (t *tableRows) publishBatch(b *batch, progress *backfillProgress) error {
	t.publisher.batch.Store(b)
	for place := b.rows.Done; place < len(b.rows.IDs); {
		n, err := t.publishPage(b, place)
		if err != nil {
			return err
		}
		place += n
		if progress != nil {
			progress.add(n)
		}
	}
	if err := t.publisher.drain(); err != nil {
		return err
	}
	t.publisher.holds.endBatch()
	t.publisher.batch.Store(nil)
	return nil
}

// publishPage reads as many of the batch's rows as fit into one query, starting at b.rows.IDs[place], and publishes them. It returns
// how many ids it has handled.
func (t *tableRows) publishPage(b *batch, place int) (int, error) {
	// Parked events stay in memory until they are written to Postgres. If they are large, wait for that write before reading more rows.
	if parked := t.publisher.barrier.bytes; parked > barrierBytes {
		if err := t.publisher.awaitBarrier(); err != nil {
			return 0, err
		}
		decoding.CollectGarbageFor(parked)
	}
	_, recorded := t.publisher.tracker.Progress()
	pages, err := t.publisher.pages.readIDs(b.rows.IDs[place:], b.kind)
	if err != nil {
		return 0, err
	}
	page := pages[0]
	if page.Unreadable && b.kind == replayKind {
		t.ignoreRequest(page.Cause, t.publisher.position)
		t.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: t.publisher.position})
	}
	err = t.beginPage(b, page.Rows)
	for i := place; i < place+len(pages) && err == nil; i++ {
		if t.rowReader != nil && b.kind.sends != allRows {
			err = t.publishFollowedRow(b, i, page, recorded)
		} else {
			err = t.publishRow(b, i, page)
		}
	}
	return len(pages), err
}

// trackRow registers the row b.rows.IDs[place] with the checkpoint.Tracker. If the row's message is already in the stream, trackRow
// also returns that message.
//
// Only the last row of a batch advances the checkpoint's position. So the checkpoint can't pass a retry or replay request until
// all requested rows are done.
func (t *tableRows) trackRow(b *batch, place int) (index uint64, m foundMessage, isStored bool, err error) {
	p := t.publisher
	if err := p.stopIfOnlyRecording(); err != nil {
		return 0, m, false, err
	}
	at := t.publisher.position
	id := []byte(event.MessageID(b.rows.IDs[place], b.rows.Run))
	if place == len(b.rows.IDs)-1 {
		at = b.rows.End
	}
	if index, err = p.tracker.Add(p.ctx, at, 0, id); err == nil {
		m, isStored = p.findStored(index, at, id, nil)
	}
	return index, m, isStored, err
}

// markFound gives a row its outcome if an earlier session has stored it. row is nil if it was deleted since.
func (t *tableRows) markFound(index, sequence uint64, row *mapping.Row) {
	p := t.publisher
	if row == nil {
		p.markFound(index, sequence, nil)
		return
	}
	p.holds.admitRow(&row.Event)
	p.markFound(index, sequence, row.Event.AggregateType)
}

// publishRow publishes the row b.rows.IDs[place]. It skips a deleted row. Except in a replay, it also skips a row that is no longer pending.
func (t *tableRows) publishRow(b *batch, place int, page *rowread.Page) error {
	p := t.publisher
	row := page.Rows[b.rows.IDs[place]]
	// Call messagePosition even if the row won't be sent, because the call also advances the backfill's row counter.
	position := t.messagePosition(b, place)
	index, m, isStored, err := t.trackRow(b, place)
	if err != nil {
		return err
	}
	switch {
	// This is a replay with OUTBOX_FOLLOW=rows. Don't mark the row as published. The application might have set it to pending
	// to have it sent once more, and our update would overwrite that request.
	case t.rowReader != nil && (row == nil || string(row.Event.Status) == "published" || isStored && string(row.Event.Status) != "failed"):
		p.tracker.SetVersion(index, rowversion.DontMark)
	case isStored && t.rowReader != nil:
		// An earlier session has already replayed this failed row. Mark the row as published only if it hasn't changed since.
		p.tracker.SetVersion(index, rowversion.Version{Digest: cmp.Or(m.version, rowversion.DontMark.Digest)})
	case row != nil:
		p.tracker.SetVersion(index, row.Event.RowVersion)
	}
	if isStored {
		t.markFound(index, m.sequence, row)
		return nil
	}
	if row == nil || b.kind.sends != allRows && judgeRow(row, page, nil) != "" {
		return p.skipEvent(index, p.position.Commit)
	}
	row.Event.Run = b.rows.Run
	row.Event.Position = position
	return t.sendUnlessHeld(index, row)
}

// messagePosition returns the position for the message's headers. Rows of a backfill have no commit LSN, and get only a running number.
func (t *tableRows) messagePosition(b *batch, place int) event.Position {
	if b.kind == backfillKind {
		t.number++
		return event.Position{Ordinal: t.number}
	}
	return event.Position{Commit: b.rows.End.Commit, Ordinal: b.rows.End.Ordinal - uint64(len(b.rows.IDs)-1-place)}
}
