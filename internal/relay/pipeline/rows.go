package pipeline

import (
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// tableRows publishes rows from the table, for the jobs of kinds.go. It runs in the goroutine that reads the slot.
//
// It works in batches. It first saves a batch's row ids in Postgres, and then sends the rows in that order, while no other
// event is in flight. After a crash, the relay can therefore compare the saved ids with the stream's last messages, to see how
// far the batch got.
type tableRows struct {
	publisher *publisher
	// rowReader is nil with OUTBOX_FOLLOW=inserts.
	rowReader *rowReader
	journal   Journal
	list      BacklogList
	report    telemetry.Reporter
	// terminal shows the progress bar of a backfill. If it is nil, progress is logged.
	terminal *progress.Terminal
	// backlog yields the ids of the rows to backfill. It is nil if there is no backfill, or if these ids are already stored in Postgres.
	backlog Backlog
	// number counts the rows of the backfill so far. It is used to number their messages.
	number uint64
}

// resumeBatch publishes the rest of a batch that an earlier session left unfinished.
func (t *tableRows) resumeBatch(stored record.TableBatch) error {
	if err := t.journal.ResumeBatch(t.publisher.ctx, stored); err != nil {
		return err
	}
	kind := storedKinds[stored.Source]
	// A release is saved like a retry, but only a release has followers among its rows.
	if kind == retryKind {
		states, err := t.readStates(stored.Left())
		if err != nil {
			return err
		}
		if slices.ContainsFunc(stored.Left(), func(id string) bool { return states[id].IsFollower }) {
			kind = releaseKind
		}
	}
	t.report.Log.Info("resuming an unfinished batch of rows from the table", "source", string(kind.name), "events", len(stored.Left()))
	return t.publishBatch(&batch{rows: stored, kind: kind})
}

// beginBatch saves a batch in Postgres, and calls publishBatch.
func (t *tableRows) beginBatch(b *batch) error {
	if err := t.journal.BeginBatch(t.publisher.ctx, b.rows); err != nil {
		return err
	}
	return t.publishBatch(b)
}

// publishBatch publishes the remaining rows of a batch, and waits until their outcomes are recorded in Postgres. The batch must
// be saved in Postgres.
func (t *tableRows) publishBatch(b *batch) error {
	t.publisher.batch.Store(b)
	for place := b.rows.Done; place < len(b.rows.IDs); {
		n, err := t.publishPage(b, place)
		if err != nil {
			return err
		}
		place += n
		if b.progress != nil {
			b.progress.add(n)
		}
	}
	if err := t.publisher.drain(); err != nil {
		return err
	}
	t.publisher.holds.endBatch()
	t.publisher.batch.Store(nil)
	return nil
}

// publishPage reads as many of the batch's rows as fit into one query, from the given place on, and publishes them. It returns
// how many ids it has handled.
func (t *tableRows) publishPage(b *batch, place int) (int, error) {
	p := t.publisher
	// Parked events stay in memory until they are written to Postgres. If they are large, wait for that write before reading more rows.
	if parked := p.barrier.bytes; parked > barrierBytes {
		if err := p.awaitBarrier(); err != nil {
			return 0, err
		}
		decoding.CollectGarbageFor(parked)
	}
	_, recorded := p.tracker.Progress()
	ids := b.rows.IDs[place:]
	pages, err := p.readPages(len(ids), func(i int) wantedRow { return wantedRow{id: ids[i]} }, b.kind)
	if err != nil {
		return 0, err
	}
	if b.kind.onRejection == skip && pages[0].Unreadable {
		t.skipUnreadableRequest(pages[0].Cause, p.position)
	}
	if b.kind.obeysHolds {
		if err := p.holds.beginPage(listRows(ids, pages)); err != nil {
			return 0, err
		}
	}
	for i, page := range pages {
		if err := t.publishRow(b, place+i, page, recorded); err != nil {
			return 0, err
		}
	}
	return len(pages), nil
}

// batchRow is a row at its turn in a batch.
type batchRow struct {
	// id and run make the id of its message.
	id, run string
	// row is nil if it is gone or unreadable. page has the row's reading.
	row  *mapping.Row
	page *rowread.Page
	// origin has the position for the message's headers. Its index is set once the row is tracked.
	origin origin
	// refill is nil unless the message takes the place of a lost one.
	refill *tracker.RefillItem
}

// describeRow returns the message for a place in the batch. Call it once for each place, in order.
func (t *tableRows) describeRow(b *batch, place int, page *rowread.Page) (batchRow, error) {
	if b.refill != nil {
		return b.refill.chooseMessage(place, page)
	}
	id := b.rows.IDs[place]
	r := batchRow{id: id, run: b.rows.Run, row: page.Rows[id], page: page}
	if place < len(b.rows.Versions) {
		r.origin.version = rowversion.Parse(b.rows.Versions[place])
	}
	// Rows of a backfill have no commit LSN, and get only a running number.
	if b.kind == backfillKind {
		t.number++
		r.origin.position = event.Position{Ordinal: t.number}
	} else {
		r.origin.position = event.Position{Commit: b.rows.End.Commit, Ordinal: b.rows.End.Ordinal - uint64(len(b.rows.IDs)-1-place)}
	}
	return r, nil
}

// publishRow gives a place in the batch its outcome: it tracks the row, matches it with the stream, judges it, and sends it.
// recorded is the number of this session's events that the checkpoint covered before the row was read.
func (t *tableRows) publishRow(b *batch, place int, page *rowread.Page, recorded uint64) error {
	p := t.publisher
	if err := p.stopIfOnlyRecording(); err != nil {
		return err
	}
	r, err := t.describeRow(b, place, page)
	if err != nil {
		return err
	}
	// Only the last row advances the checkpoint's position. So the checkpoint can't pass a request until all its rows are done.
	at := p.position
	if place == len(b.rows.IDs)-1 {
		at = b.rows.End
	}
	messageID := []byte(event.MessageID(r.id, r.run))
	index, err := p.tracker.Add(p.ctx, at, 0, messageID)
	if err != nil {
		return err
	}
	r.origin.index = index
	if r.refill != nil {
		p.tracker.SetRefill(index, r.refill)
	}
	if m, isStored := p.findStored(index, at, messageID, nil); isStored {
		t.markFound(b.kind, r, m)
		return nil
	}
	mustSend, err := t.judge(b.kind, r, recorded)
	if err != nil {
		return err
	}
	if !mustSend {
		return p.skipEvent(index, at.Commit)
	}
	e := &r.row.Event
	e.Run = r.run
	e.Swept = b.kind == sweepKind || r.refill != nil && r.refill.As.IsSwept()
	e.Position = r.origin.position
	return p.holds.sendUnlessHeld(index, r.row)
}

// markFound gives a row its outcome if an earlier session has stored it.
func (t *tableRows) markFound(kind *rowKind, r batchRow, m foundMessage) {
	p := t.publisher
	t.setFoundVersion(kind, r, m)
	var aggregateType []byte
	if r.row != nil {
		p.holds.admitRow(&r.row.Event)
		aggregateType = r.row.Event.AggregateType
	}
	p.markFound(r.origin.index, m.sequence, aggregateType)
}

// judge reports whether a row is to be sent. If so, it records the version for which the outcome will count.
func (t *tableRows) judge(kind *rowKind, r batchRow, recorded uint64) (mustSend bool, _ error) {
	reason := judgeRow(kind.sends, r.row, r.page, nil)
	if t.rowReader != nil && kind.sends != allRows {
		return t.rowReader.judgeBatchRow(kind, r, reason, recorded)
	}
	if reason == "" {
		t.publisher.setVersionOf(r.origin.index, r.row)
	}
	return reason == "", nil
}

// listRows returns the rows that the pages have for the first ids.
func listRows(ids []string, pages []*rowread.Page) (rows []*mapping.Row) {
	for i, page := range pages {
		if row := page.Rows[ids[i]]; row != nil {
			rows = append(rows, row)
		}
	}
	return rows
}
