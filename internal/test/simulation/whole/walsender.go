package whole

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/event"
)

// senderTimeout is wal_sender_timeout, as the relay sets it.
const senderTimeout = 10 * time.Second

// createSlot creates the slot, and returns where it begins; 0: there is one already.
func (p *pgClient) createSlot() (point pglogrepl.LSN) {
	p.lock()
	defer p.mu.Unlock()
	if p.w.postgres.slot != nil {
		return 0
	}
	p.w.revealAllCommits()
	point = p.w.postgres.wal
	p.w.postgres.slot = &slot{confirmed: point, created: point, from: point}
	p.tables.exported = slices.Clone(p.w.postgres.rows)
	if w := p.w; w.mix.losesSlot() && len(w.postgres.rows) < w.mix.Events && w.one(16) { // before anybody reads from it
		w.commit(1)
		w.advanceSlot()
	}
	return point
}

// stream sends what has committed behind the slot's confirmed LSN, until the client ends that or the connection
// does. The slot has one reader at a time.
func (p *pgClient) stream() {
	p.lock()
	defer p.mu.Unlock()
	postgres := &p.w.postgres
	if postgres.slot == nil || p.reader != nil {
		p.fail("55006", "replication slot is active")
		p.ready()
		return
	}
	p.reader = p
	defer func() { p.reader = nil }()
	p.wire.Send(&pgproto3.CopyBothResponse{})
	for number := range p.outbox {
		p.copy(p.relation(number))
	}
	next := len(postgres.rows)
	for next > 0 && postgres.rows[next-1].at.Commit >= postgres.slot.confirmed {
		next--
	}
	silent := time.AfterFunc(senderTimeout, func() { p.conn.cut(false) })
	defer silent.Stop()
	p.serving.Go(func() { p.listen(silent) })
	for sent := postgres.slot.confirmed; p.reader == p; {
		for next < len(postgres.rows) {
			p.sendNotes(sent, postgres.rows[next].at.Commit)
			sent = postgres.rows[next].end
			next = p.transaction(next)
		}
		p.sendNotes(sent, postgres.wal)
		sent = postgres.wal
		p.keepalive()
		_ = p.wire.Flush() // listen notices a connection that has ended
		p.moved.Wait()
	}
	p.wire.Send(&pgproto3.CopyDone{})
	p.wire.Send(&pgproto3.CommandComplete{CommandTag: []byte("COPY 0")})
	p.ready()
}

// listen takes the status that the relay sends, until the connection ends.
func (p *pgClient) listen(silent *time.Timer) {
	for {
		message, err := p.wire.Receive()
		status, ok := message.(*pgproto3.CopyData)
		p.lock()
		if err != nil || !ok {
			if p.reader == p {
				p.reader = nil
			}
			p.moved.Broadcast()
			p.mu.Unlock()
			return
		}
		silent.Reset(senderTimeout)
		if s := p.w.postgres.slot; s != nil && p.reader == p {
			s.confirmed = max(s.confirmed, pglogrepl.LSN(binary.BigEndian.Uint64(status.Data[9:])))
		}
		if status.Data[33] == 1 { // a reply is requested
			p.moved.Broadcast()
		}
		p.mu.Unlock()
	}
}

// copy sends a message of pgoutput, which is at the LSN.
func (p *pgClient) copy(message []byte, at ...pglogrepl.LSN) {
	var start pglogrepl.LSN
	if len(at) > 0 {
		start = at[0]
	}
	header := binary.BigEndian.AppendUint64([]byte{'w'}, uint64(start))
	header = binary.BigEndian.AppendUint64(header, uint64(p.w.postgres.wal))
	header = binary.BigEndian.AppendUint64(header, postgresTime(time.Now()))
	p.wire.Send(&pgproto3.CopyData{Data: append(header, message...)})
}

func (p *pgClient) keepalive() {
	message := binary.BigEndian.AppendUint64([]byte{'k'}, uint64(p.w.postgres.wal))
	p.wire.Send(&pgproto3.CopyData{Data: append(binary.BigEndian.AppendUint64(message, postgresTime(time.Now())), 0)})
}

// postgresTime returns the time in microseconds since 2000.
func postgresTime(at time.Time) uint64 {
	return uint64(at.Sub(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Microseconds())
}

func (p *pgClient) begin(commit pglogrepl.LSN, at time.Time, xid uint32) {
	message := binary.BigEndian.AppendUint64([]byte{'B'}, uint64(commit))
	p.copy(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(message, postgresTime(at)), xid), commit)
}

func (p *pgClient) end(commit, end pglogrepl.LSN, at time.Time) {
	message := binary.BigEndian.AppendUint64([]byte{'C', 0}, uint64(commit))
	p.copy(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(message, uint64(end)), postgresTime(at)), end)
}

// transaction sends the transaction whose first row has this number, and returns that of the next one.
func (p *pgClient) transaction(number int) int {
	rows := p.w.postgres.rows
	first := rows[number]
	xid := uint32(number + 1)
	p.begin(first.at.Commit, first.committed, xid)
	for ; number < len(rows) && rows[number].at.Commit == first.at.Commit; number++ {
		if r := rows[number]; r.status == emitted {
			p.copy(p.logical(r, xid), first.at.Commit)
		} else {
			p.copy(p.insert(r), first.at.Commit)
		}
	}
	p.end(first.at.Commit, first.end, first.committed)
	return number
}

// relation describes the table with this number.
func (p *pgClient) relation(number int) []byte {
	table := p.outbox[number]
	message := binary.BigEndian.AppendUint32([]byte{'R'}, table.oid)
	message = append(message, "public\x00"+tables[number].name+"\x00d"...)
	message = binary.BigEndian.AppendUint16(message, uint16(len(table.columns)))
	for _, c := range table.columns {
		message = append(append(message, 0), c.name+"\x00"...)
		message = binary.BigEndian.AppendUint32(message, c.oid)
		message = binary.BigEndian.AppendUint32(message, ^uint32(0))
	}
	return message
}

// columns returns what the row has in its columns.
func (r row) columns() map[string]string {
	_, id := r.own()
	values := map[string]string{"id": id, "version": "1", "aggregate_type": "order", "event_type": "created", "payload": r.payload, "status": r.status,
		"created_at": "2026-01-01 00:00:00+00"}
	if r.aggregate != "" {
		values["aggregate_id"] = r.aggregate
	}
	if !r.due.IsZero() {
		values["due_at"] = r.due.UTC().Format("2006-01-02 15:04:05.999999-07")
	}
	return values
}

// insert describes a row as it was inserted.
func (p *pgClient) insert(r row) []byte {
	r.content, r.status = r.inserted, "pending"
	values := r.columns()
	number, _ := r.own()
	table := p.outbox[number]
	message := binary.BigEndian.AppendUint32([]byte{'I'}, table.oid)
	message = binary.BigEndian.AppendUint16(append(message, 'N'), uint16(len(table.columns)))
	for _, c := range table.columns {
		value, ok := values[c.name]
		if !ok {
			message = append(message, 'n')
			continue
		}
		message = binary.BigEndian.AppendUint32(append(message, 't'), uint32(len(value)))
		message = append(message, value...)
	}
	return message
}

// logical describes an event without a row, as outbox_emit writes it to WAL.
func (p *pgClient) logical(r row, xid uint32) []byte {
	table, _ := r.own()
	values, prefix := r.columns(), event.EmittedPrefix(p.outbox[table].oid)
	fields := []string{values["id"], values["aggregate_type"], values["event_type"], values["created_at"]}
	content := fmt.Appendf(nil, "%d %d %d - - %d\n%s%s", len(fields[0]), len(fields[1]), len(fields[2]), len(fields[3]), strings.Join(fields, ""), values["payload"])
	content = p.sign(prefix, xid, content)

	message := binary.BigEndian.AppendUint64([]byte{'M', 1}, uint64(r.at.Commit)) // 1: transactional
	message = append(message, prefix+"\x00"...)
	return append(binary.BigEndian.AppendUint32(message, uint32(len(content))), content...)
}
