package pipeline

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/sink/route"
)

// journal stands in for the recorder. It implements Journal, StreamJournal and BacklogList.
type journal struct {
	story *story
	// isHeld is true while only the command "record" records outcomes.
	isHeld         bool
	showsChecksums bool
	// sequence is that of the checkpoint.
	sequence uint64
	// parts has the listed rows that the backfill hasn't taken yet.
	parts []checkpoint.BacklogPart
	// publisherSeenAfter is the sequence after which another publisher was first seen, or nil.
	publisherSeenAfter *uint64
}

// record takes up to limit finished events from the tracker, and marks their rows. It returns false if there was nothing to record.
func (j *journal) record(limit int) bool {
	batch := j.story.tracker.Batch(limit, func(uint32) bool { return true })
	for _, item := range batch.Items {
		j.story.out.add("record %s", j.describe(item))
		if item.Refill != nil {
			j.story.lost.remove(item.Refill.Lost)
			continue
		}
		j.markRow(item)
		if item.Outcome == tracker.Parked && item.Rejected.Hold != nil {
			j.story.holds.add(record.HoldEntry{Aggregate: *item.Rejected.Hold, ID: string(item.ID)})
		}
	}
	switch {
	case len(batch.Items) > 0:
		j.story.out.add("checkpoint %s%s", formatPosition(batch.Position), textIf(batch.Sequence > 0, fmt.Sprint(" at ", batch.Sequence)))
	case batch.Sequence > j.sequence:
		j.story.out.add("checkpoint at %d", batch.Sequence)
	}
	j.sequence = batch.Sequence
	j.story.tracker.Recorded(batch)
	return len(batch.Items) > 0
}

func (j *journal) describe(item tracker.Item) string {
	text := cmp.Or(shortenRun(string(item.ID)), "a request")
	switch item.Outcome {
	case tracker.Skipped:
		return text + " skipped"
	case tracker.Parked:
		text += " parked (" + item.Rejected.Reason + ")"
	case tracker.Stored:
		text += " stored"
	case tracker.Pending:
		text += " without an outcome"
	}
	switch {
	case item.Refill != nil:
		text += fmt.Sprint(" for ", item.Refill.Lost.Former.Sequence)
	case item.Emitted:
		text += ", no row"
	case item.Version == rowversion.DontMark:
		text += ", leave the row"
	case item.Version != rowversion.Version{}:
		text += ", version " + j.story.database.nameDigest(item.Version.Digest)
	}
	if j.showsChecksums && item.Checksum != 0 {
		text += ", checksum of " + j.story.database.checksums[item.Checksum]
	}
	return text + textIf(!item.Created.IsZero(), ", in the partition of "+item.Created.Format(time.DateOnly))
}

// shortenRun replaces the name of a sweep in a message's id, since that name depends on the time.
func shortenRun(messageID string) string {
	id, isSwept := sweep.RowID(messageID)
	return id + textIf(isSwept, ":sweep")
}

func (j *journal) markRow(item tracker.Item) {
	d := j.story.database
	id, _ := sweep.RowID(string(item.ID))
	r, exists := d.rows[id]
	if !exists || item.Outcome == tracker.Skipped || r.isReverted {
		return
	}
	if item.Version == (rowversion.Version{}) || item.Version.Proves(d.readRow(r).Event.RowVersion) {
		r.isParked = item.Outcome == tracker.Parked
		r.isFollower = r.isParked && fault.ParkedAsFollower.Begins(item.Rejected.Reason)
		r.status = cmp.Or(textIf(r.isParked, "failed"), "published")
		d.rows[id] = r
	}
}

// Hurry appears in the output only while records are held. Otherwise they come at once anyway.
func (j *journal) Hurry() {
	if j.isHeld {
		j.story.out.add("hurry the recorder")
	}
}

func (j *journal) AnswerCatchUp(end pglogrepl.LSN) {
	j.story.out.add("answer the mark at %d", uint64(end))
}

func (j *journal) Skip(s skipped.Skip) {
	j.story.out.add("note a skip at %s: %s%s%s", formatPosition(s.Position), s.Reason, textIf(s.ID != "", ", "+s.ID), textIf(s.Body != nil, ", with its body"))
}

func (j *journal) NoteUnread(id string) { j.story.out.add("note that %s is unread", id) }

func (j *journal) CheckCommit(context.Context, pglogrepl.LSN) error {
	return j.story.countCall("CheckCommit")
}

func (j *journal) BeginBatch(_ context.Context, b record.TableBatch) error {
	ids := slices.Clone(b.IDs)
	for i, version := range b.Versions {
		ids[i] += textIf(version != "", ":"+j.story.database.nameDigest(rowversion.Parse(version).Digest))
	}
	return j.story.logCall("begin a %s of %s", b.Source, formatIDs(ids))
}

func (j *journal) ResumeBatch(_ context.Context, b record.TableBatch) error {
	return j.story.logCall("resume a %s with %s", b.Source, formatIDs(b.Left()))
}

func (j *journal) NoteForeign(context.Context) error { return j.story.logCall("note foreign messages") }

func (j *journal) NotePublisher(_ context.Context, after uint64) (hasReturned bool, _ error) {
	if err := j.story.logCall("note a publisher after %d", after); err != nil {
		return false, err
	}
	j.publisherSeenAfter = cmp.Or(j.publisherSeenAfter, &after)
	return after > *j.publisherSeenAfter, nil
}

func (j *journal) ForgetForeignAt(sequence uint64) {
	j.story.out.add("forget foreign messages at %d", sequence)
}

func (j *journal) NoteOthers(_ context.Context, subject string) error {
	return j.story.logCall("note others on %q", subject)
}

func (j *journal) NoteStream(string) {}

func (j *journal) NoteMapping(route.Mapping) {}

func (j *journal) WhileClaimed(ctx context.Context, read func(context.Context) error) error {
	return read(ctx)
}

func (j *journal) AwaitSnapshot(context.Context, outbox.Snapshot) error {
	return j.story.logCall("wait until the snapshot's rows are visible")
}

func (j *journal) Add(_ context.Context, part checkpoint.BacklogPart) error {
	j.parts = append(j.parts, part)
	return j.story.logCall("list part %d: %s", part.Number, formatIDs(part.IDs))
}

func (j *journal) Complete(_ context.Context, rows int, unread []string) error {
	return j.story.logCall("complete the list of %d rows%s", rows, textIf(len(unread) > 0, "; unreadable: table "+formatIDs(unread)))
}

func (j *journal) RowsLeft(context.Context) (rows int, _ error) {
	for _, part := range j.parts {
		rows += len(part.IDs)
	}
	return rows, j.story.countCall("RowsLeft")
}

func (j *journal) Next(context.Context) (next checkpoint.BacklogPart, _ error) {
	if len(j.parts) > 0 {
		next = j.parts[0]
		j.parts = j.parts[1:]
	}
	return next, j.story.countCall("BacklogList.Next")
}

func (j *journal) Finish(context.Context) error { return j.story.logCall("finish the backfill") }
