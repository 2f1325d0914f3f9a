package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// emitted is in place of a table's name where an event has no row.
const emitted = ""

// oracle is an independent slot of test_decoding. It is read where no fault can
// meet it: when the load has ended, and before WAL is taken away.
type oracle struct {
	slot    string
	decoded transactions
}

// oracleChunk bounds what the server gathers for one answer, in changes.
const oracleChunk = 20_000

func (o *oracle) create(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `select pg_create_logical_replication_slot($1, 'test_decoding')`, o.slot)
	return err
}

// read decodes what was committed since the slot was made, or last read. Where
// it fails, what it has decoded may be gone from the slot.
func (o *oracle) read(ctx context.Context, conn *pgx.Conn) error {
	for {
		changes, err := o.chunk(ctx, conn)
		if err != nil {
			return fmt.Errorf("read the oracle's slot: %w", err)
		}
		if changes == 0 {
			return nil
		}
	}
}

// chunk decodes some whole transactions and returns how many lines they had.
func (o *oracle) chunk(ctx context.Context, conn *pgx.Conn) (lines int, err error) {
	rows, err := conn.Query(ctx, `select lsn::text, case when data ~ '^table \w+\.events(_\d)?: INSERT:' or data like 'COMMIT%'
			or data ~ '^message: transactional: 1 prefix: (outbox_(relay|event):[0-9]+|`+versionPrefix+`),' then data else '' end
		from pg_logical_slot_get_changes($1, null, $2, 'include-xids', '0', 'skip-empty-xacts', '1')`, o.slot, oracleChunk)
	if err != nil {
		return 0, err
	}
	var lsn, data string
	_, err = pgx.ForEachRow(rows, []any{&lsn, &data}, func() error {
		lines++
		return o.decoded.line(lsn, data)
	})
	return lines, err
}

// transactions gathers events, wishes and versions from the lines of test_decoding.
type transactions struct {
	events   []event
	wishes   []wish
	versions []version
	open     struct{ events, wishes, versions int } // how many of the last ones have no commit yet
}

// line takes one line. That of a COMMIT has the end of the commit record as its
// LSN (contrib/test_decoding; reorderbuffer's commit callback writes at end_lsn).
func (t *transactions) line(at, data string) error {
	lsn, err := pglogrepl.ParseLSN(at)
	if err != nil {
		return err
	}
	switch {
	case strings.HasPrefix(data, "COMMIT"):
		t.commit(lsn)
	case strings.HasPrefix(data, "table "):
		name, tuple, _ := strings.Cut(data, ": INSERT:")
		columns, err := columnsOf(tuple)
		if err != nil {
			return fmt.Errorf("%w in %q", err, data)
		}
		t.event(event{id: columns["id"], table: partitionSuffix.ReplaceAllString(strings.TrimPrefix(name, "table "), ""), body: digestOf([]byte(columns["payload"])), inserted: lsn,
			created: columns["created_on"], rejected: columns["headers"] == illegalHeaders, large: columns["event_type"] == large})
	case strings.HasPrefix(data, "message:"):
		head, signed, _ := strings.Cut(data, " content:")
		if strings.Contains(head, "prefix: "+versionPrefix) {
			return t.version(signed)
		}
		_, content, _ := strings.Cut(signed, " ") // behind the signature
		if !strings.Contains(head, "prefix: outbox_event:") {
			return t.wish(content)
		}
		id, payload, err := emittedEvent(content)
		if err != nil {
			return fmt.Errorf("%w in %q", err, data)
		}
		t.event(event{id: id, table: emitted, body: digestOf([]byte(payload)), inserted: lsn})
	}
	return nil
}

var partitionSuffix = regexp.MustCompile(`_\d$`)

// version takes the content of an editor's message.
func (t *transactions) version(content string) error {
	var v version
	if err := json.Unmarshal([]byte(content), &v); err != nil {
		return fmt.Errorf("%w in version %q", err, content)
	}
	t.versions = append(t.versions, v)
	t.open.versions++
	return nil
}

func (t *transactions) event(e event) {
	e.order = len(t.events) + len(t.wishes)
	t.events = append(t.events, e)
	t.open.events++
}

// emittedEvent cuts what outbox_emit has written: a line with the lengths of the id and of five others, then these, then
// the payload.
func emittedEvent(content string) (id, payload string, err error) {
	line, rest, _ := strings.Cut(content, "\n")
	var ends []int
	end := 0
	for length := range strings.FieldsSeq(line) {
		n, err := strconv.Atoi(strings.Replace(length, "-", "0", 1)) // -: null
		if err != nil {
			return "", "", err
		}
		end += n
		ends = append(ends, end)
	}
	if len(ends) != 6 || end > len(rest) {
		return "", "", errors.New("lengths that make no sense")
	}
	return rest[:ends[0]], rest[end:], nil
}

func (t *transactions) commit(end pglogrepl.LSN) {
	for i := len(t.events) - t.open.events; i < len(t.events); i++ {
		t.events[i].end = end
	}
	for i := len(t.wishes) - t.open.wishes; i < len(t.wishes); i++ {
		t.wishes[i].end = end
	}
	for i := len(t.versions) - t.open.versions; i < len(t.versions); i++ {
		t.versions[i].end = end
	}
	t.open.events, t.open.wishes, t.open.versions = 0, 0, 0
}

// wish takes the content of a request.
func (t *transactions) wish(content string) error {
	var request struct {
		Retry  []struct{ ID string }
		Replay string
		IDs    []string
	}
	if err := json.Unmarshal([]byte(content), &request); err != nil {
		return fmt.Errorf("%w in request %q", err, content)
	}
	for _, row := range request.Retry {
		request.IDs = append(request.IDs, row.ID)
	}
	for _, id := range request.IDs {
		t.wishes = append(t.wishes, wish{id: id, run: request.Replay, order: len(t.events) + len(t.wishes)})
		t.open.wishes++
	}
	return nil
}

// column is one of a tuple as test_decoding writes it, " name[type]:value": the value is a number, a
// word or a literal in single quotes, which are doubled inside (print_literal in contrib/test_decoding).
var column = regexp.MustCompile(`(?s) ([^\[]+)\[.*?\]:('(?:[^']|'')*'|[^' ]+)`)

func columnsOf(tuple string) (map[string]string, error) {
	columns, length := map[string]string{}, 0
	for _, match := range column.FindAllStringSubmatch(tuple, -1) {
		value, quoted := strings.CutPrefix(match[2], "'")
		if quoted {
			value = strings.ReplaceAll(strings.TrimSuffix(value, "'"), "''", "'")
		}
		columns[match[1]] = value
		length += len(match[0])
	}
	if length != len(tuple) {
		return nil, errors.New("something that is no column")
	}
	return columns, nil
}
