package pipeline

import (
	"bytes"
	"regexp"
	"strconv"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// logicalMessage is a transactional logical message, which the decoder has not taken for an event or a request.
type logicalMessage struct {
	prefix, content []byte
	partial         bool // content is only the beginning
}

// parseLogicalMessage parses a message of pgoutput, or its beginning. It returns the zero value for other kinds.
func parseLogicalMessage(data []byte, partial bool) logicalMessage {
	const (
		head   = 10 // bytes of kind, flags and LSN
		length = 4  // bytes that hold the content's length
	)
	if len(data) < head || pglogrepl.MessageType(data[0]) != pglogrepl.MessageTypeMessage || data[1] != 1 {
		return logicalMessage{}
	}
	prefix, rest, _ := bytes.Cut(data[head:], []byte{0})
	return logicalMessage{prefix, rest[min(length, len(rest)):], partial}
}

// noticePrefix begins the prefix of a notice: the table whose OID follows has deferred events, or, with 0, a secret
// was rotated. A notice needs no signature, since it only makes the relay read the database.
const noticePrefix = "outbox_notice:"

// notice identifies the notices of one transaction for one table.
type notice struct {
	commit pglogrepl.LSN
	table  uint32
}

// handleUndecoded handles a logical message that is neither an event nor a request.
func (r *reader) handleUndecoded(kind decoder.Kind, m logicalMessage) error {
	if kind == decoder.BadRequest {
		r.skipMessage(m, r.decoder.BadRequest)
	}
	if request := r.sweeps.takeRequest(m); request != nil {
		return r.handleSweep(request)
	}
	r.hasMark = r.hasMark || string(m.prefix) == postgres.MarkPrefix
	if number, ok := bytes.CutPrefix(m.prefix, []byte(noticePrefix)); ok {
		oid, _ := strconv.ParseUint(string(number), 10, 32) // 0 is no table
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

// markDeferred has the events emitted that the open transaction has deferred.
func (r *reader) markDeferred(table outbox.Table) error {
	r.publisher.sender.Flush()
	return r.catalog.MarkDeferred(r.publisher.ctx, r.decoder.Event.XID, table)
}

// signature matches the beginning of a message that looks signed.
var signature = regexp.MustCompile(`^[0-9a-f]{64} `)

// skipMessage reports a message that can't be verified or read. One that looks signed may be genuine, so it is recorded.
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
		skip.Position.Ordinal = 0 // it has none, so the requests of a transaction share a record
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
