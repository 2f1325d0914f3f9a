package chaos

// The promise for rows that an application schedules or changes, if the relay follows rows.

import (
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
)

// versionPrefix is the prefix of the logical messages that carry a version as JSON.
const versionPrefix = "chaos_version"

// deleted is the state of a row that the application has deleted.
const deleted = "deleted"

// version is a row as the application has written it.
type version struct {
	ID, Payload string
	State       string    // pending, published or deleted
	Due         time.Time // zero: the row has no due time
	Written     time.Time // shortly before the commit

	end      pglogrepl.LSN // of its transaction's commit record
	replaced time.Time     // when the next version was written; zero: it is the last
}

const (
	// dueMargin is how early the relay may publish a row.
	dueMargin = time.Second
	// commitLimit is how long an editor's transaction takes at most to become visible after a write.
	commitLimit = 2 * time.Second
)

// isEvent reports whether the version was pending and due when it was written.
func (v version) isEvent() bool { return v.State == "pending" && !v.Due.After(v.Written) }

// isSendable reports whether the version was pending and due at some moment up to that time.
func (v version) isSendable(until time.Time) bool {
	if visible := v.replaced.Add(commitLimit); !v.replaced.IsZero() && visible.Before(until) {
		until = visible
	}
	return v.State == "pending" && !v.Written.After(until) && !v.Due.After(until.Add(dueMargin))
}

// explains reports whether the relay may have sent the message for this version.
func (v version) explains(m message) bool { return v.hasBody(m) && v.isSendable(m.stored) }

func (v version) hasBody(m message) bool { return digestOf([]byte(v.Payload)) == m.body }

// editedRow is a row that was scheduled, cancelled, or changed after its transaction. It has no place in commit order.
type editedRow struct {
	versions  []version // the last one of each transaction, in commit order
	messages  []message // by sequence
	row       *row      // at the end; nil: it is gone
	mayRepeat bool      // once: see history.resent
}

// splitEdited returns the edited rows by id, and the history of all others. A row that was only filled in within its
// transaction stays in the history, with the body that was committed.
func splitEdited(h history) (history, map[string]*editedRow) {
	written := map[string][]version{}
	for _, v := range h.versions {
		written[v.ID] = append(written[v.ID], v)
	}
	edited := map[string]*editedRow{}
	for id, all := range written {
		first := all[0]
		if last := all[len(all)-1]; first.end != last.end || h.resent && len(all) > 1 || !first.isEvent() || !last.isEvent() {
			edited[id] = &editedRow{versions: committedVersions(all), mayRepeat: h.resent && len(all) > 1}
		}
	}
	rest := h
	rest.events = nil
	rest.messages = nil
	rest.rows = nil
	for _, e := range h.events {
		if all := written[e.id]; all != nil {
			e.body = digestOf([]byte(all[len(all)-1].Payload))
		}
		if edited[e.id] == nil {
			rest.events = append(rest.events, e)
		}
	}
	for _, m := range h.messages {
		if id, _, _ := strings.Cut(m.id, ":"); edited[id] != nil {
			edited[id].messages = append(edited[id].messages, m)
		} else {
			rest.messages = append(rest.messages, m)
		}
	}
	for _, r := range h.rows {
		if edited[r.id] != nil {
			edited[r.id].row = &r
		} else {
			rest.rows = append(rest.rows, r)
		}
	}
	return rest, edited
}

// committedVersions returns the last version of each transaction. If the row was deleted, it also returns an insert that
// was due, which the relay sends if it finds no row.
func committedVersions(written []version) (committed []version) {
	keepsInsert := written[0].isEvent() && slices.ContainsFunc(written, func(v version) bool { return v.State == deleted })
	for i, v := range written {
		if i+1 < len(written) {
			if written[i+1].end == v.end && (i > 0 || !keepsInsert) {
				continue
			}
			v.replaced = written[i+1].Written
		}
		committed = append(committed, v)
	}
	return committed
}

func (r *editedRow) last() version { return r.versions[len(r.versions)-1] }

// checkMessages requires a committed version for each message, and no more messages than versions that were pending and due.
func (r *editedRow) checkMessages(found *findings) {
	for i, m := range r.messages {
		sendable := 0
		for _, v := range r.versions {
			if v.isSendable(m.stored) {
				sendable++
			}
		}
		switch {
		case !slices.ContainsFunc(r.versions, func(v version) bool { return v.hasBody(m) }):
			found.add(altered, "message %d, event %s, has a body that was never committed", m.sequence, m.id)
		case !slices.ContainsFunc(r.versions, func(v version) bool { return v.explains(m) }):
			found.add(notDue, "message %d, event %s, was stored at %s, and its row was cancelled or not due: %s", m.sequence, m.id, clock(m.stored), r)
		case i > sendable || i == sendable && !r.mayRepeat:
			found.add(duplicate, "message %d, event %s, is number %d of a row that was pending and due %d times: %s", m.sequence, m.id, i+1, sendable, r)
		}
	}
}

// checkOutcome requires the last version in the stream if it has fallen due, and the row as the application left it otherwise.
func (r *editedRow) checkOutcome(after string, found *findings) {
	last := r.last()
	want := last.State
	if last.isSendable(last.Written.Add(nearSchedule)) {
		if len(r.messages) == 0 || !last.explains(r.messages[len(r.messages)-1]) {
			found.add(lost, "the last version of row %s: %s", last.ID, r)
			return
		}
		want = map[string]string{"mark": "published", "delete": deleted}[after]
	}
	got := deleted
	if r.row != nil {
		got = r.row.status
	}
	if got != want {
		found.add(wrongRow, "row %s is %s, and should be %s: %s", last.ID, got, want, r)
	}
}

// String tells the row's versions and messages.
func (r *editedRow) String() string {
	var steps []string
	for _, v := range r.versions {
		step := clock(v.Written) + " " + v.State + " " + v.Payload
		if !v.Due.IsZero() {
			step += " due in " + v.Due.Sub(v.Written).String()
		}
		steps = append(steps, step)
	}
	for _, m := range r.messages {
		step := clock(m.stored) + " stored " + m.id + " at " + m.position
		if i := slices.IndexFunc(r.versions, func(v version) bool { return v.hasBody(m) }); i >= 0 {
			step += " " + r.versions[i].Payload
		}
		steps = append(steps, step)
	}
	slices.Sort(steps)
	return strings.Join(steps, "; ")
}
