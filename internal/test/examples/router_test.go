package examples

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// router is a plain reader of a slot that stands in for Debezium's outbox router, with the JSON converter and no schemas.
// Like Debezium Server, it fails at a logical message that isn't excluded, and confirms no more than the last transaction that it has read.
type router struct {
	conn     *pgx.Conn
	js       jetstream.JetStream
	slot     string
	outbox   uint32
	excluded *regexp.Regexp
}

// startRouter takes the exclude list from the manual. The returned function stops the router between two transactions.
func (s *shop) startRouter(slot string) (stop func()) {
	s.Helper()
	setting := regexp.MustCompile(`message\.prefix\.exclude\.list=(\S+)`).FindStringSubmatch(s.readExample("../docs/debezium.md"))
	r := router{conn: s.connect(), js: s.js, slot: slot, excluded: regexp.MustCompile(`^(?:` + setting[1] + `)$`)}
	s.must(s.sql.QueryRow(s.Context(), `select 'outboxevent'::regclass::oid`).Scan(&r.outbox))
	return s.repeatUntilStopped(100*time.Millisecond, r.forwardChanges)
}

// repeatUntilStopped runs step in the background. Stopping waits for the current step, and an error fails the test.
func (s *shop) repeatUntilStopped(pause time.Duration, step func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for ctx.Err() == nil {
			if err := step(context.WithoutCancel(ctx)); err != nil {
				s.Error(err)
				return
			}
			time.Sleep(pause)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	s.Cleanup(stop)
	return stop
}

func (r router) forwardChanges(ctx context.Context) error {
	rows, _ := r.conn.Query(ctx, `select data from pg_logical_slot_peek_binary_changes($1, null, null,
		'proto_version', '1', 'publication_names', 'dbz_publication', 'messages', 'true')`, r.slot)
	changes, err := pgx.CollectRows(rows, pgx.RowTo[[]byte])
	if err != nil || len(changes) == 0 {
		return err
	}
	var end pglogrepl.LSN
	for _, data := range changes {
		change, err := pglogrepl.Parse(data)
		switch change := change.(type) {
		case *pglogrepl.InsertMessage:
			err = r.publish(ctx, change)
		case *pglogrepl.CommitMessage:
			end = change.TransactionEndLSN
		case *pglogrepl.LogicalDecodingMessage:
			if !r.excluded.MatchString(change.Prefix) {
				err = fmt.Errorf("no stream takes the logical message %q", change.Prefix)
			}
		}
		if err != nil {
			return err
		}
	}
	_, err = r.conn.Exec(ctx, `select pg_replication_slot_advance($1, $2::text::pg_lsn)`, r.slot, end.String())
	return err
}

func (r router) publish(ctx context.Context, insert *pglogrepl.InsertMessage) error {
	const id, aggregateType, payload = 0, 1, 4
	if insert.RelationID != r.outbox {
		return nil
	}
	columns := insert.Tuple.Columns
	_, err := r.js.PublishMsg(ctx, &nats.Msg{
		Subject: "outbox.event." + string(columns[aggregateType].Data),
		Header:  nats.Header{"id": {encodeAsJSON(columns[id].Data)}, runIDHeader: {`"01a2d490-0000-7000-8000-000000000001"`}},
		Data:    []byte(encodeAsJSON(columns[payload].Data)),
	})
	return err
}

const runIDHeader = "__debezium.context.runId"

func encodeAsJSON(text []byte) string {
	if text == nil {
		return "null"
	}
	encoded, _ := json.Marshal(string(text))
	return string(encoded)
}
