package pipeline

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/event"
	"outbox-relay/replication"
	"outbox-relay/replication/frame"
)

// firstKey signs logical messages, unless a story names another key.
const firstKey = "k1"

// slot stands in for the walsender. Its messages have the format of pgoutput.
type slot struct {
	story *story
	// written has the messages of the current step, which the pipeline doesn't have yet.
	written    []delivery
	deliveries chan []delivery
	handler    replication.Handler
	// transaction is both the id and the commit LSN of the latest transaction: 100, 200, and so on.
	transaction uint32
	isOpen      bool
	// messageLSN is that of the latest logical message. The decoder only needs them to differ.
	messageLSN uint64
}

// delivery passes one message to the pipeline.
type delivery func(replication.Handler) error

func (s *slot) Ask() { s.story.out.add("ask for a keepalive") }

func (s *slot) Run(ctx context.Context, handler replication.Handler) error {
	s.handler = handler
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case messages := <-s.deliveries:
			for _, deliver := range messages {
				if err := deliver(handler); err != nil {
					return err
				}
			}
			handler.Idle()
		}
	}
	return replication.ErrStopped
}

func (s *slot) deliver() {
	if messages := s.written; len(messages) > 0 {
		s.written = nil
		s.deliveries <- messages
	}
}

func (s *slot) runCommand(c command) bool {
	switch c.verb {
	case "insert":
		s.insertRows(c)
	case "emit":
		for _, id := range c.ids() {
			_, ownID := event.CutTable(id)
			s.writeSigned(c, event.EmittedPrefix(tableOIDs[tableOf(id)]), fmt.Sprintf("%d 5 7 - - -\n%sordercreatedv1", len(ownID), ownID))
		}
	case "retry", "replay":
		s.writeSigned(c, event.RequestPrefix(tableOIDs[tableOf(c.ids()[0])]), encodeRequest(c))
	case "notice":
		s.writeMessage(fmt.Sprint(noticePrefix, tableOIDs[c.text("table")]), "", false)
	case "message":
		s.writeMessage(c.text("prefix"), "text", c.has("in-parts"))
	case "commit":
		s.commit()
	case "keepalive":
		s.written = append(s.written, func(h replication.Handler) error { return h.Keepalive(pglogrepl.LSN(c.number("at")), c.has("urgent")) })
	case "damage":
		s.write([]byte("?"), c.has("in-parts"))
	case "disconnect":
		s.handler.Lost(errors.New("the connection is lost"))
	default:
		return false
	}
	return true
}

func (s *slot) insertRows(c command) {
	s.begin()
	for _, id := range c.ids() {
		r := newRow(id).edit(c)
		r.xmin = s.transaction
		s.story.database.insertRow(r)
		relation, insert := encodeInsert(r, c.text("without"))
		s.write(relation, false)
		s.write(insert, c.has("in-parts"))
	}
}

func (s *slot) begin() {
	if !s.isOpen {
		s.isOpen = true
		s.transaction += 100
		s.write(encodeBegin(s.transaction), false)
	}
}

func (s *slot) commit() {
	s.begin()
	s.isOpen = false
	s.write(encode("C\x00", uint64(s.transaction), uint64(s.transaction+8), postgresNow()), false)
}

// writeSigned signs as the SQL function outbox_relay_ask does.
func (s *slot) writeSigned(c command, prefix, content string) {
	s.begin()
	if !c.has("unsigned") {
		key := cmp.Or(c.text("key"), firstKey)
		inner := sha256.Sum256(fmt.Appendf(nil, "%s%s %d %s", key, prefix, s.transaction, content))
		content = fmt.Sprintf("%x %s", sha256.Sum256(append([]byte(key), inner[:]...)), content)
	}
	s.writeMessage(prefix, content, c.has("in-parts"))
}

func (s *slot) writeMessage(prefix, content string, isInParts bool) {
	s.begin()
	s.messageLSN++
	s.write(encode("M\x01", s.messageLSN, prefix+"\x00", uint32(len(content)), content), isInParts)
}

// write queues a message. With isInParts, the pipeline gets it like one that is too large to buffer.
func (s *slot) write(message []byte, isInParts bool) {
	end := pglogrepl.LSN(s.transaction + 8)
	s.written = append(s.written, func(h replication.Handler) error {
		if !isInParts {
			return h.Data(end, message)
		}
		parts := frame.NewReader(bytes.NewReader(encode("d", uint32(4+len(message)), string(message))))
		if _, err := parts.Next(); err != nil {
			return err
		}
		return h.(frame.LargeHandler).LargeData(end, parts)
	})
}

func encodeRequest(c command) string {
	var ids, retries []string
	for _, id := range c.ids() {
		_, ownID := event.CutTable(id)
		ids = append(ids, strconv.Quote(ownID))
		retries = append(retries, fmt.Sprintf(`{"id": %q, "attempt": 1}`, ownID))
	}
	if c.verb == "retry" {
		return `{"retry": [` + strings.Join(retries, ",") + `]}`
	}
	return `{"replay": "replay", "ids": [` + strings.Join(ids, ",") + `]}`
}

func encodeBegin(transaction uint32) []byte {
	return encode("B", uint64(transaction), postgresNow(), transaction)
}

// encodeInsert returns the messages that describe the row's table and its insert. They omit the column that the second argument names.
func encodeInsert(r row, unpublished string) (relation, insert []byte) {
	values := r.listValues()
	delete(values, unpublished)
	table := tableOf(r.id)
	relation = encode("R", tableOIDs[table], "public\x00"+strings.Replace(table, "former", "events", 1)+"\x00d", uint16(len(values)))
	insert = encode("I", tableOIDs[table], "N", uint16(len(values)))
	for _, column := range slices.Sorted(maps.Keys(values)) {
		relation = append(relation, encode("\x00"+column+"\x00", uint32(pgtype.TextOID), int32(-1))...)
		if value := values[column]; value == "" {
			insert = append(insert, 'n')
		} else {
			insert = append(insert, encode("t", uint32(len(value)), value)...)
		}
	}
	return relation, insert
}

// encode joins strings and integers of a fixed size.
func encode(fields ...any) (message []byte) {
	for _, field := range fields {
		if text, isText := field.(string); isText {
			message = append(message, text...)
		} else {
			message, _ = binary.Append(message, binary.BigEndian, field)
		}
	}
	return message
}

func postgresNow() int64 {
	return time.Since(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Microseconds()
}
