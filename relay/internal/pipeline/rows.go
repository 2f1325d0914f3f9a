package pipeline

import (
	"cmp"
	"errors"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/relay/internal/telemetry"
)

// tableRows publishes the rows that the slot doesn't deliver: retries, replays and the backlog. It runs in
// the reader's goroutine and publishes in batches. A batch is recorded before any of its rows is sent, and
// nothing else is in flight meanwhile. So after a crash only the rows of one known batch, in its order, can
// be in the stream after the checkpoint.
type tableRows struct {
	publisher *publisher
	follower  *follower // nil: the relay follows inserts
	journal   Journal
	rows      Rows
	list      BacklogList
	report    telemetry.Reporter
	bar       telemetry.NewBar // shows a backfill on a terminal; nil: the log does
	backlog   *outbox.Backlog  // the rows that are still to be listed; nil: the list is complete, or there is no backlog
	number    uint64           // rows that the backfill has published so far: the ordinal in their messages
}

// publishRequest publishes the rows that a request names, and returns when that is recorded. It leaves out a row
// whose state has changed since it was asked for: somebody may have retried it again, and the later request
// counts. end is the position of the last row in the order of commits.
func (t *tableRows) publishRequest(end event.Position, xid uint32, r event.Request) error {
	p := t.publisher
	if err := p.drain(); err != nil {
		return err
	}
	if err := t.rows.AwaitVisible(p.ctx, xid); err != nil {
		return err
	}
	states, err := t.rows.States(p.ctx, r.IDs, r.Run != "")
	if errors.Is(err, errclass.ErrPostponed) {
		return p.skipRequest(end, xid)
	}
	// An id may be no text of this database, and the others don't wait for the replay of a table that isn't granted.
	if errclass.Of(err).Is(errclass.Unprintable) || t.rows.FailsAlone(err) {
		t.ignoreRequest(err, end)
		t.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: end})
		return p.skipRequest(end, xid)
	}
	if err != nil {
		return err
	}
	batch := record.TableBatch{Source: record.Retry, Run: r.Run, End: end}
	if r.Run != "" {
		batch.Source = record.Replay
	}
	for i, id := range r.IDs {
		if state, ok := states[id]; ok && (r.Run != "" || state.Status == "pending" && state.Attempts == r.Attempts[i]) {
			batch.IDs = append(batch.IDs, id)
			batch.Versions = append(batch.Versions, state.Version)
		}
	}
	t.reportRequest(batch, len(r.IDs)-len(batch.IDs))
	if len(batch.IDs) == 0 {
		return p.skipRequest(end, xid)
	}
	if err := p.sender.Refresh(p.ctx); err != nil { // an event that was too large may fit now
		return err
	}
	if err := t.journal.BeginBatch(p.ctx, batch); err != nil {
		return err
	}
	defer t.report.Board.AskForSurvey() // the request may have ended a problem
	return t.publishBatch(batch, nil)
}

// reportRequest logs how many rows of a request are published, and how many are left out.
func (t *tableRows) reportRequest(b record.TableBatch, leftOut int) {
	if len(b.IDs) > 0 {
		t.report.Log.Info("publishing requested rows", "source", string(b.Source), "events", len(b.IDs), "position", b.End.String(), "run", b.Run)
	}
	if leftOut > 0 {
		t.report.Metrics.Unmatched.Add(float64(leftOut))
		t.report.Log.Warn("skipped requested rows: deleted or changed since",
			"source", string(b.Source), "left_out", leftOut, "position", b.End.String(), "run", b.Run)
	}
}

// ignoreRequest reports a request that can't be read, or has no valid signature. It is skipped, so
// that nobody can stop the relay with one.
func (t *tableRows) ignoreRequest(err error, at event.Position) {
	t.report.Metrics.Unmatched.Inc()
	t.report.Log.Warn("ignored a request to publish rows", "error", err, "commit_lsn", at.Commit.String())
}

// resumeBatch publishes the rest of a batch that an earlier session has announced.
func (t *tableRows) resumeBatch(b record.TableBatch) error {
	if err := t.journal.ResumeBatch(t.publisher.ctx, b); err != nil {
		return err
	}
	t.report.Log.Info("resuming an unfinished batch of rows from the table", "source", string(b.Source), "events", len(b.Left()))
	return t.publishBatch(b, nil)
}

// publishBatch publishes the rest of an announced batch, and returns when all of it is recorded. In addition to
// the window it holds one page of rows. progress may be nil.
func (t *tableRows) publishBatch(b record.TableBatch, progress *backfillProgress) error {
	t.publisher.source = b.Source
	for place := b.Done; place < len(b.IDs); {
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
	t.publisher.source = "" // nothing of it is under way any more
	return nil
}

// publishPage publishes the next page of a batch, from a place on, and returns how many places that was.
func (t *tableRows) publishPage(b record.TableBatch, place int) (int, error) {
	if parked := t.publisher.barrier.bytes; parked > barrierBytes { // the next row may be as large
		if err := t.publisher.awaitBarrier(); err != nil {
			return 0, err
		}
		decoding.CollectGarbageFor(parked)
	}
	t.publisher.sender.Flush() // published events don't wait for Postgres
	if t.follower != nil && b.Source != record.Replay {
		return t.publishFollowedPage(b, place)
	}
	rows, n, err := t.readRows(b.IDs[place:])
	for i := place; i < place+n && err == nil; i++ {
		err = t.publishRow(b, i, rows[b.IDs[i]])
	}
	return n, err
}

// readRows reads the rows of the first ids, one page, and returns for how many ids it did.
// An id without a row, or whose event is known to be stored, is missing in the map.
func (t *tableRows) readRows(ids []string) (map[string]*outbox.Row, int, error) {
	isReplay := t.publisher.source == record.Replay
	rows, n, err := t.rows.Read(t.publisher.ctx, ids, t.publisher.sender.LargestEvent(), isReplay)
	switch {
	case isReplay && t.rows.FailsAlone(err):
		t.ignoreRequest(err, t.publisher.position)
		t.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: t.publisher.position})
		return nil, len(ids), nil
	case errors.Is(err, errclass.ErrPostponed): // a batch has rows of only one table
		return nil, len(ids), nil
	}
	return rows, n, err
}

// trackRow adds a place of a batch to the tracker, and returns its message if the stream has one. Only the last place has the
// batch's end as its position: the checkpoint must not pass the request before all of its rows are done.
func (t *tableRows) trackRow(b record.TableBatch, place int) (index uint64, m foundMessage, isStored bool, err error) {
	p := t.publisher
	at := t.publisher.position
	id := []byte(event.MessageID(b.IDs[place], b.Run))
	if place == len(b.IDs)-1 {
		at = b.End
	}
	if index, err = p.tracker.Add(p.ctx, at, 0, id); err == nil {
		m, isStored = p.findStored(at, id, nil)
	}
	return index, m, isStored, err
}

// aggregateTypeOf returns nil for a row that was deleted.
func aggregateTypeOf(row *outbox.Row) []byte {
	if row == nil {
		return nil
	}
	return row.Event.AggregateType
}

// publishRow publishes the row at one place of a batch. It skips a row that was deleted or changed since
// the batch was announced.
func (t *tableRows) publishRow(b record.TableBatch, place int, row *outbox.Row) error {
	p := t.publisher
	position := t.messagePosition(b, place) // counted also where the stream has the event already
	index, m, isStored, err := t.trackRow(b, place)
	if err != nil {
		return err
	}
	switch {
	// A message that was made before the row became pending again must not mark it.
	case t.follower != nil && (row == nil || string(row.Event.Status) == "published" || isStored && string(row.Event.Status) != "failed"):
		p.tracker.SetVersion(index, rowversion.None)
	case isStored && t.follower != nil: // a replay that an earlier session has sent
		p.tracker.SetVersion(index, rowversion.Version{Digest: cmp.Or(m.version, rowversion.None.Digest)})
	case row != nil:
		p.tracker.SetVersion(index, row.Event.RowVersion)
	}
	if isStored {
		p.markFound(index, m.sequence, aggregateTypeOf(row))
		return nil
	}
	if row == nil || b.Run == "" && !row.Pending() {
		return p.skipEvent(index, p.position.Commit)
	}
	e := &row.Event
	e.Run = b.Run
	e.Position = position
	if row.Unprintable != "" {
		return p.rejectEvent(index, e, row.Unprintable)
	}
	return p.sendEvent(index, e)
}

// messagePosition returns the position that the message shows. Rows of the backlog have no LSN, and are numbered.
func (t *tableRows) messagePosition(b record.TableBatch, place int) event.Position {
	if b.Source == record.Backfill {
		t.number++
		return event.Position{Ordinal: t.number}
	}
	return event.Position{Commit: b.End.Commit, Ordinal: b.End.Ordinal - uint64(len(b.IDs)-1-place)}
}
