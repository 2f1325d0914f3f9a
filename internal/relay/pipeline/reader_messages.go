package pipeline

import (
	"bytes"
	"regexp"
	"strconv"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// logicalMessage is a transactional message that was written with pg_logical_emit_message. The reader uses this type for
// messages other than events and valid retry requests.
type logicalMessage struct {
	prefix, content []byte
	// partial is true if the content field holds only the beginning of the message.
	partial bool
}

// parseLogicalMessage parses a transactional logical message in pgoutput's format. For any other message it returns the zero value.
func parseLogicalMessage(data []byte, partial bool) logicalMessage {
	const (
		// head is the size in bytes of the fields for kind, flags and LSN.
		head = 10
		// length is the size in bytes of the content's length field.
		length = 4
	)
	if len(data) < head || pglogrepl.MessageType(data[0]) != pglogrepl.MessageTypeMessage || data[1] != 1 {
		return logicalMessage{}
	}
	prefix, rest, _ := bytes.Cut(data[head:], []byte{0})
	return logicalMessage{prefix, rest[min(length, len(rest)):], partial}
}

// noticePrefix identifies a notice: a logical message that tells the relay to read something from the database.
// "outbox_notice:0" says that a signing secret was rotated. "outbox_notice:16384" says that outbox_relay_deferred has events
// for the table with OID 16384.
//
// Notices are not signed, since a forged one is harmless.
const noticePrefix = "outbox_notice:"

// notice identifies a WAL message that tells the relay to read something from the database (see noticePrefix). Repeats within
// one transaction compare equal, so the reader can skip them.
type notice struct {
	commit pglogrepl.LSN
	table  uint32
}

// handleUndecoded handles a logical message that is neither an event nor a valid retry or replay request.
func (r *reader) handleUndecoded(kind decoder.Kind, m logicalMessage) error {
	if kind == decoder.BadRequest {
		r.skipMessage(m, r.decoder.BadRequest)
	}
	if task := r.tasks.take(m); task != nil {
		return r.handleTask(task)
	}
	r.hasCatchUp = r.hasCatchUp || string(m.prefix) == postgres.CatchUpPrefix
	if number, ok := bytes.CutPrefix(m.prefix, []byte(noticePrefix)); ok {
		// A parse error is harmless. Text that isn't a number yields OID 0, for which handleNotice merely reloads the signing secrets.
		oid, _ := strconv.ParseUint(string(number), 10, 32)
		return r.handleNotice(notice{r.decoder.Event.Position.Commit, uint32(oid)})
	}
	return nil
}

func (r *reader) handleNotice(n notice) error {
	if n == r.lastNotice {
		return nil
	}
	r.lastNotice = n
	if n.table == 0 {
		return r.refreshSecrets()
	}
	for _, table := range r.table.All() {
		if table.Layout.OID == n.table {
			return r.markDeferred(table)
		}
	}
	return nil
}

// markDeferred tells the recorder that the current transaction has put events for the table into outbox_relay_deferred.
func (r *reader) markDeferred(table outbox.Table) error {
	if err := r.prepareLookup(); err != nil {
		return err
	}
	return r.catalog.MarkDeferred(r.publisher.ctx, table)
}

// signature matches the beginning of a message that looks signed.
var signature = regexp.MustCompile(`^[0-9a-f]{64} `)

// skipMessage logs that a logical message is ignored, because its signature is wrong or it can't be parsed. A message that at
// least looks signed may be a real event or retry request. Such a message is also recorded in Postgres, for the operator to
// review.
func (r *reader) skipMessage(m logicalMessage, cause error) {
	skip := skipped.Skip{Reason: skipped.Request, Position: r.decoder.Event.Position}
	_, emitted, _ := event.TableOfPrefix(string(m.prefix))
	if skip.Position.Commit < r.done.Commit || emitted && skip.Position.Compare(r.done) <= 0 {
		return
	}
	r.fromTable.ignoreRequest(cause, skip.Position)
	head := signature.Find(m.content)
	if head == nil {
		return
	}
	if emitted {
		skip.Reason = skipped.Signature
		skip.Body = m.content[len(head):]
		if e := new(event.Event); e.ReadEmitted(skip.Body) == nil {
			skip.ID = r.storableID(e.ID)
		}
	} else {
		// An unreadable request has no ordinal (number within its transaction), so use 0. As a result, all unreadable requests
		// of one transaction are recorded as one.
		skip.Position.Ordinal = 0
	}
	if m.partial {
		skip.Body = nil
	}
	r.journal.Skip(skip)
}

// storableID returns the beginning of an id as text that the database can store.
func (r *reader) storableID(id []byte) string {
	return r.table.Columns.Charset.Escape(string(id[:min(len(id), 256)]))
}
