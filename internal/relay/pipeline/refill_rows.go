package pipeline

import (
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/rowread"
)

// refillRows reads the rows of a refill ahead of their turn. The tables' events can alternate, so it keeps one page for each table.
type refillRows struct {
	publisher *publisher
	// pages has the rows by table and id. An id that was read and has no usable row maps to nil.
	pages map[string]map[string]*mapping.Row
	// bytes is the size of the rows that were read since pages was last emptied.
	bytes int
}

// findUnchanged returns the row of the first message. It returns nil if that row is gone or unreadable, or is known to differ from
// the message. The other messages are those whose rows are needed next.
func (r *refillRows) findUnchanged(messages []record.Message) (*mapping.Row, error) {
	m := messages[0]
	if m.ID == "" {
		return nil, nil
	}
	table, _ := event.CutTable(m.ID)
	if _, isRead := r.pages[table][m.ID]; !isRead {
		if err := r.readPage(table, messages); err != nil {
			return nil, err
		}
	}
	row := r.pages[table][m.ID]
	if row == nil || row.Unprintable != "" || r.differs(row, m) {
		return nil, nil
	}
	return row, nil
}

// differs reports whether a row is known to give another message than the one that was sent. With OUTBOX_FOLLOW=rows, a replay has
// no recorded version. Its row counts as unchanged for as long as it is marked as published.
func (r *refillRows) differs(row *mapping.Row, m record.Message) bool {
	if m.Version == (rowversion.Digest{}) {
		return r.publisher.followsRows && string(row.Event.Status) != "published"
	}
	return row.Digest != m.Version
}

// findFirstUnchanged returns the first row that findUnchanged returns for any of the messages, or nil.
func (r *refillRows) findFirstUnchanged(messages []record.Message) (*mapping.Row, error) {
	for i := range messages {
		if row, err := r.findUnchanged(messages[i:]); err != nil || row != nil {
			return row, err
		}
	}
	return nil, nil
}

// readPage replaces a table's page with the rows of its first messages.
func (r *refillRows) readPage(table string, messages []record.Message) error {
	p := r.publisher
	if r.bytes > rowread.PageBytes {
		r.forget()
	}
	ids := listIDsOfTable(table, messages)
	pages, err := p.pages.readIDs(ids, refillKind)
	if err != nil {
		return err
	}
	rows := pages[0].Rows
	answered := len(pages)
	page := make(map[string]*mapping.Row, answered)
	for _, id := range ids[:answered] {
		page[id] = rows[id]
		if rows[id] != nil {
			r.bytes += rows[id].Event.Size()
		}
	}
	r.pages[table] = page
	return nil
}

// forget drops all rows, so that they are read again when they are needed.
func (r *refillRows) forget() {
	r.pages = map[string]map[string]*mapping.Row{}
	r.bytes = 0
}

// listIDsOfTable returns the ids of the messages that belong to a table, each once.
func listIDsOfTable(table string, messages []record.Message) (ids []string) {
	isListed := map[string]bool{"": true}
	for _, m := range messages {
		if of, _ := event.CutTable(m.ID); of == table && !isListed[m.ID] {
			isListed[m.ID] = true
			ids = append(ids, m.ID)
		}
	}
	return ids
}
