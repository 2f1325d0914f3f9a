package main

// The floor is a program that does only the unavoidable work for a backlog: it reads the slot, publishes each insert, counts
// the acks, and marks the rows. It checks nothing, keeps no checkpoint, and would lose events in a crash.

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/test/testenv/discard"
	"outbox-relay/internal/tools/bench/measure"
)

const (
	floorWindow = 8192 // messages without an ack, as the relay's default
	floorBatch  = 4000 // rows per mark
)

// floor is one run of that program.
type floor struct {
	PostgresURL, Slot, NATSURL string
	IDType                     string // in Postgres
	Events                     int    // in the backlog
	Headers                    bool   // a message has the relay's default headers; otherwise only its id
}

// run publishes and marks the backlog, and keeps its connections until ctx ends, so that their CPU times can be read.
func (f floor) run(ctx context.Context) error {
	sql, err := pgx.Connect(ctx, f.PostgresURL)
	if err != nil {
		return err
	}
	wal, err := discard.Reading{URL: f.PostgresURL, Slot: f.Slot, Publication: measure.Publication}.Start(ctx)
	if err != nil {
		return err
	}
	broker, err := (&net.Dialer{}).DialContext(ctx, "tcp", strings.TrimPrefix(f.NATSURL, "nats://"))
	if err != nil {
		return err
	}
	defer func() {
		_ = broker.Close()
		_ = wal.Close(ctx)
		_ = sql.Close(ctx)
	}()

	sent := make(chan string, floorWindow)
	stored := make(chan []string, f.Events/floorBatch+1)
	group, running := errgroup.WithContext(ctx)
	context.AfterFunc(running, func() {
		_ = broker.Close()
		_ = wal.Conn().Close()
	})
	group.Go(func() error { return f.publish(running, wal.Frontend(), bufio.NewWriterSize(broker, 64<<10), sent) })
	group.Go(func() error { return f.countAcks(bufio.NewReaderSize(broker, 64<<10), sent, stored) })
	group.Go(func() error { return f.mark(running, sql, stored) })
	group.Go(func() error {
		<-running.Done()
		return nil
	})
	err = group.Wait()
	if ctx.Err() == nil {
		return err
	}
	return nil
}

// publish writes a message for each insert, and gives its id to sent.
func (f floor) publish(ctx context.Context, wal *pgproto3.Frontend, broker *bufio.Writer, sent chan<- string) error {
	_, _ = broker.WriteString("CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB ack 1\r\n") // Flush returns the errors
	var row insertedRow
	var headers, line []byte
	for n := 0; n < f.Events; {
		isInsert, err := row.receive(wal)
		if err != nil {
			return err
		}
		if !isInsert {
			continue
		}
		select {
		case sent <- string(row.value("id")):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		headers = f.appendHeaders(headers[:0], &row, n)
		payload := row.value("payload")
		line = append(line[:0], "HPUB events.order.created ack "...)
		line = append(strconv.AppendInt(line, int64(len(headers)), 10), ' ')
		line = append(strconv.AppendInt(line, int64(len(headers)+len(payload)), 10), "\r\n"...)
		line = append(append(append(line, headers...), payload...), "\r\n"...)
		_, _ = broker.Write(line)
		n++
	}
	return broker.Flush()
}

// fixedHeaders stand for those of the relay's headers that cost a publisher little. NATS stores as many bytes for them.
const fixedHeaders = "Outbox-Position: 1/0/1A2B3C4D/50\r\nce-specversion: 1.0\r\nce-source: /measure_10/public/events\r\nce-type: created\r\n" +
	"ce-aggregatetype: order\r\nce-eventversion: 0\r\nce-subject: order-123\r\nce-time: 2026-01-02T03:04:05.123456Z\r\ncontent-type: application/json\r\n"

// appendHeaders appends the headers of the message that follows the stream's sequence.
func (f floor) appendHeaders(dst []byte, row *insertedRow, sequence int) []byte {
	dst = append(dst, "NATS/1.0\r\n"...)
	if f.Headers {
		dst = append(strconv.AppendInt(append(dst, "Nats-Expected-Last-Sequence: "...), int64(sequence), 10), "\r\n"...)
	}
	dst = append(append(append(dst, "Nats-Msg-Id: "...), row.value("id")...), "\r\n"...)
	if f.Headers {
		dst = append(append(append(dst, fixedHeaders+"ce-id: "...), row.value("id")...), "\r\n"...)
	}
	return append(dst, "\r\n"...)
}

// countAcks moves one id from sent to stored for each ack.
func (f floor) countAcks(broker *bufio.Reader, sent <-chan string, stored chan<- []string) error {
	defer close(stored)
	var ids []string
	for left := f.Events; left > 0; {
		line, err := broker.ReadSlice('\n')
		switch {
		case err != nil:
			return err
		case bytes.HasPrefix(line, []byte(`{"error"`)), bytes.HasPrefix(line, []byte("-ERR")):
			return fmt.Errorf("NATS answers %s", line)
		case line[0] != '{':
			continue
		}
		ids = append(ids, <-sent)
		left--
		if len(ids) == floorBatch || left == 0 {
			stored <- ids
			ids = nil
		}
	}
	return nil
}

// mark updates the rows of each batch, and then tells in a sequence how many are marked.
func (f floor) mark(ctx context.Context, sql *pgx.Conn, stored <-chan []string) error {
	marked := 0
	for ids := range stored {
		slices.Sort(ids)
		tag, err := sql.Exec(ctx, `update events set status = 'published', published_at = now() where id = any ($1::text[]::`+f.IDType+`[])`, ids)
		if err != nil {
			return err
		}
		marked += int(tag.RowsAffected())
		if _, err := sql.Exec(ctx, `select setval('marked', $1)`, marked); err != nil {
			return err
		}
	}
	return nil
}

// insertedRow is the last insert that came from the slot. Its values are valid until the next receive.
type insertedRow struct {
	columns []string
	values  [][]byte
}

func (r *insertedRow) value(column string) []byte { return r.values[slices.Index(r.columns, column)] }

// receive reads one message of the slot.
func (r *insertedRow) receive(wal *pgproto3.Frontend) (isInsert bool, err error) {
	const (
		walHeader    = 25 // bytes
		insertHeader = 8  // bytes
	)
	message, err := wal.Receive()
	data, ok := message.(*pgproto3.CopyData)
	if err != nil || !ok || data.Data[0] != pglogrepl.XLogDataByteID {
		return false, err
	}
	switch change := data.Data[walHeader:]; pglogrepl.MessageType(change[0]) {
	case pglogrepl.MessageTypeRelation:
		return false, r.describe(change[1:])
	case pglogrepl.MessageTypeInsert:
		r.split(change[insertHeader:])
		return true, nil
	default:
		return false, nil
	}
}

func (r *insertedRow) describe(message []byte) error {
	var relation pglogrepl.RelationMessage
	err := relation.Decode(message)
	r.columns = nil
	for _, column := range relation.Columns {
		r.columns = append(r.columns, column.Name)
	}
	return err
}

// split finds the values in pgoutput's tuple, without copying them.
func (r *insertedRow) split(tuple []byte) {
	r.values = r.values[:0]
	for len(tuple) > 0 {
		start := 1
		end := 1
		if tuple[0] == pglogrepl.TupleDataTypeText {
			start = 5
			end = 5 + int(binary.BigEndian.Uint32(tuple[1:]))
		}
		r.values = append(r.values, tuple[start:end])
		tuple = tuple[end:]
	}
}
