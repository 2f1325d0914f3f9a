package whole

// If the relay follows rows, the application also fills them in, cancels, schedules, moves and changes them, and makes
// them pending again. The stream is then held against the rows as they were committed.

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/event/rowversion"
)

// Statuses that only the application gives.
const (
	cancelled = "cancelled"
	deleted   = "deleted"
)

// content is the part of a row that the application changes.
type content struct {
	payload string    // no other event has it
	due     time.Time // zero: NULL
}

// edits is the past of a row that the relay follows.
type edits struct {
	offers   []content // each content with which the row was committed as pending
	requeued int       // the stream's last sequence when the row last became pending again
	touched  bool      // it isn't simply published in commit order
	// unproven says that it was filled in within a savepoint. If two sessions in a row crash, the second can't tell whether the
	// first has sent it before that, and the third may send it again.
	unproven bool
}

// nextXID returns the id of a later transaction or of a savepoint. The transactions of inserts have lower ones.
func (w *world) nextXID() uint32 {
	w.writes++
	return 1<<20 + w.writes
}

func (w *world) nextPayload() string {
	w.writes++
	return fmt.Sprint("v", w.writes)
}

func (w *world) soon() time.Time {
	return time.Now().Add(w.between(0, 8*time.Second)).Truncate(time.Microsecond)
}

// editNewRow draws what its own transaction does to a row.
func (w *world) editNewRow(r *row) {
	switch w.IntN(10) {
	case 0, 1:
		r.payload = w.nextPayload()
	case 2:
		r.payload = w.nextPayload()
		r.xmin = w.nextXID()
		r.unproven = true
	case 3:
		r.status = []string{cancelled, deleted}[w.IntN(2)]
		r.touched = true
	case 4:
		r.due = w.soon()
		r.touched = true
		r.inserted.due = r.due
	case 5:
		r.due = w.soon()
		r.touched = true
	}
	if r.status == "pending" {
		r.offers = []content{r.content}
	}
}

// editRow lets a later transaction write one of the newest rows, whose message may be under way.
func (w *world) editRow() {
	rows := w.postgres.rows
	r := &rows[len(rows)-1-w.IntN(min(len(rows), 4))]
	switch kind := w.IntN(5); {
	case r.status != "pending" && r.status != "published", r.id == large, r.isInvisible:
		return
	case r.status == "published":
		r.status = "pending"
		r.requeued = len(w.stream.messages)
		if kind > 1 {
			r.payload = w.nextPayload()
		}
	case kind == 0:
		r.status = []string{cancelled, deleted}[w.IntN(2)]
	case kind == 1:
		r.due = w.soon()
	case kind < 4 && r.content != r.inserted:
		r.content = r.inserted
	default:
		r.payload = w.nextPayload()
	}
	w.commitEdit(r)
}

// commitEdit ends the transaction that has written a row.
func (w *world) commitEdit(r *row) {
	r.xmin = w.nextXID()
	r.touched = true
	r.editReplicatedAt = w.drawReplication()
	if r.status == "pending" {
		r.offers = append(slices.Clip(r.offers), r.content)
	}
	w.rare["a row was edited"]++
	w.tell("%s is now %s with %s, due %s", r.id, r.status, r.payload, r.due.Format("04:05.00"))
}

// hasVersion reports whether the row has a version in its stored form.
func (r row) hasVersion(stored string) bool {
	var hasher rowversion.Hasher
	values := r.columns()
	for _, name := range []string{"version", "aggregate_type", "aggregate_id", "event_type", "payload", "headers", "created_at", "due_at"} {
		if value, ok := values[name]; ok {
			hasher.Add([]byte(value))
		} else {
			hasher.Add(nil)
		}
	}
	return stored == "" || rowversion.Parse(stored).Proves(rowversion.Version{Digest: hasher.Sum(), Xmin: r.xmin})
}

// judgeEditedRow compares the messages of a row with what was committed. It returns what is wrong; empty: nothing.
func (w *world) judgeEditedRow(r row) string {
	if r.status == deleted && !slices.Contains(r.offers, r.inserted) { // it may be sent as it was inserted
		r.offers = append(slices.Clip(r.offers), r.inserted)
	}
	sent := 0
	hasFinal := false
	for i, m := range w.stream.messages {
		if m.foreign || m.isLost || m.rowID() != r.id {
			continue
		}
		wasDue := func(c content) bool { return c.payload == string(m.payload) && !c.due.After(m.at.Add(time.Second)) }
		if !slices.ContainsFunc(r.offers, wasDue) {
			return fmt.Sprintf("message %d has %s, with which %s was never pending and due", i+1, m.payload, r.id)
		}
		if !m.isRefilled() {
			sent++
		}
		hasFinal = hasFinal || (i >= r.requeued || r.hasLostMessage) && string(m.payload) == r.payload
	}
	allowed := len(r.offers)
	if r.unproven && w.mix.Consumers {
		allowed++
	}
	switch {
	case r.status == "published" && !hasFinal:
		return fmt.Sprintf("%s is lost with %s", r.id, r.payload)
	case r.status == "failed":
		return r.id + " is parked"
	case sent > allowed:
		return fmt.Sprintf("%s is stored %d times, and was pending with %d contents", r.id, sent, len(r.offers))
	}
	return ""
}
