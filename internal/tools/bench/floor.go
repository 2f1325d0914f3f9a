package main

// The floor is a program that does only the unavoidable work for a backlog: it reads the slot, publishes each insert, counts
// the acks, and marks the rows. It checks nothing, keeps no checkpoint, and would lose events in a crash.

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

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
	floorPage   = 1024 // rows per read, as the relay
)

// floor is one run of that program.
type floor struct {
	PostgresURL, Slot, NATSURL string
	IDType                     string // in Postgres
	Events                     int    // in the backlog
	Headers                    bool   // a message has the relay's default headers; otherwise only its id
	// ReadsRows makes the floor read each row before publishing it, as OUTBOX_FOLLOW=rows does.
	ReadsRows bool
	// FastIngest sends the backlog as one fast-ingest batch, in which NATS answers only once for many messages.
	FastIngest bool
	// Certificate is the file by which it trusts a NATS server with TLS.
	Certificate string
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
	broker, err := f.dialNATS(ctx)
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
	out := newFloorWriter(broker, f, sent)
	if f.ReadsRows {
		pages := make(chan []string, 1)
		group.Go(func() error { return f.collectPages(running, wal.Frontend(), pages) })
		group.Go(func() error { return f.publishRows(running, pages, out) })
	} else {
		group.Go(func() error { return f.publishInserts(running, wal.Frontend(), out) })
	}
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

// visitInserts calls visit for each insert of the backlog.
func (f floor) visitInserts(wal *pgproto3.Frontend, visit func(row *insertedRow, isLast bool) error) error {
	var row insertedRow
	for left := f.Events; left > 0; {
		isInsert, err := row.receive(wal)
		if isInsert {
			left--
			err = visit(&row, left == 0)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f floor) publishInserts(ctx context.Context, wal *pgproto3.Frontend, out *floorWriter) error {
	err := f.visitInserts(wal, func(row *insertedRow, _ bool) error { return out.publish(ctx, row.value("id"), row.value("payload")) })
	return cmp.Or(err, out.broker.Flush())
}

// collectPages passes on the ids of the inserts, floorPage at a time.
func (f floor) collectPages(ctx context.Context, wal *pgproto3.Frontend, pages chan<- []string) error {
	defer close(pages)
	var ids []string
	return f.visitInserts(wal, func(row *insertedRow, isLast bool) error {
		ids = append(ids, string(row.value("id")))
		if len(ids) < floorPage && !isLast {
			return nil
		}
		select {
		case pages <- ids:
			ids = nil
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
}

// publishRows reads each page's rows with one query, and publishes them unsorted. It returns when ctx ends.
func (f floor) publishRows(ctx context.Context, pages <-chan []string, out *floorWriter) error {
	conn, err := pgx.Connect(ctx, f.PostgresURL)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, `set application_name = '`+rowReader+`'`); err != nil {
		return err
	}
	for ids := range pages {
		rows, _ := conn.Query(ctx, `select id::text, payload::text, aggregate_type, aggregate_id, event_type, created_at::text, status
			from events where id = any ($1::text[]::`+f.IDType+`[])`, ids)
		for err == nil && rows.Next() {
			err = out.publish(ctx, rows.RawValues()[0], rows.RawValues()[1])
		}
		if err := cmp.Or(err, rows.Err(), out.broker.Flush()); err != nil {
			return err
		}
	}
	<-ctx.Done()
	return nil
}

// countAcks moves the id of each acknowledged message from sent to stored.
func (f floor) countAcks(broker *bufio.Reader, sent <-chan string, stored chan<- []string) error {
	defer close(stored)
	var ids []string
	for done := 0; done < f.Events; {
		line, err := broker.ReadSlice('\n')
		switch {
		case err != nil:
			return err
		case bytes.HasPrefix(line, []byte(`{"error"`)), bytes.HasPrefix(line, []byte("-ERR")):
			return fmt.Errorf("NATS answers %s", line)
		case line[0] != '{':
			continue
		}
		acked := done + 1
		if f.FastIngest {
			if acked, err = parseBatchAck(line); err != nil {
				return err
			}
		}
		for done < acked {
			ids = append(ids, <-sent)
			done++
			if len(ids) == floorBatch || done == f.Events {
				stored <- ids
				ids = nil
			}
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
