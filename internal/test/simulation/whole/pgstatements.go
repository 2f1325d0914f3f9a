package whole

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres"
)

// statements are those whose answer depends on the history. Each is known by a text that only it has. Their answers
// are rows of Go values.
var statements = slices.Concat(holdStatements, rowStatements, commitStatements, tableStatements, recentStatements, []model{
	{"select facts, ", (*statementCall).readFacts},
	{" as lost from ", none},
	{" as earlier_source ", none},
	{"select id from landed", none}, // No history parks an event whose copy can still arrive.
	{"pg_try_advisory_lock_shared", none},
	{"select distinct on (l.virtualtransaction)", none}, // The model has no sessions that could be named as holders of a lock.
	{"pg_current_wal_flush_lsn()::text, coalesce(", func(s *statementCall) [][]any { return [][]any{{time.Now(), s.w.postgres.wal.String(), 0}} }},
	{" as roster, ", (*statementCall).readRoster},
	{" set facts = facts || $3::jsonb", (*statementCall).writeSettings},
	{" set facts = facts || $2 ", (*statementCall).writeFacts},
	{"'padding'", none},
	{" for key share skip locked)", none}, // The model's WAL is always flushed.
	{" c set tables = ", (*statementCall).writeRoster},
	{"pg_catalog.pg_replication_slots r,", (*statementCall).readSlot},
	{"select pg_catalog.pg_current_snapshot()::text,", (*statementCall).readState},
	{"with created as (insert into", (*statementCall).create},
	{"set epoch = epoch + 1", (*statementCall).claim},
	{"select epoch, format, phase", (*statementCall).read},
	{"select extract(epoch from greatest(now() - updated_at", (*statementCall).age},
	{`select exists (select from "public"."outbox_relay_checkpoints"`, (*statementCall).claimed},
	{"set phase = $1, format = ", change(func(s *statementCall, cp *record.Checkpoint) {
		cp.Phase = record.Phase(s.param("phase = ").(string))
		cp.Position.Commit, cp.Position.Ordinal = s.lsn("commit_lsn = "), uint64(s.param("ordinal = ").(int64))
		cp.Confirmed, cp.Bound = s.lsn("confirmed_lsn = "), int(s.param("unrecorded_bound = ").(int32))
		cp.Foreign = cp.Foreign || s.param("foreign_seen or ").(bool)
		cp.Others = s.param("others_subject = nullif(").(string)
	})},
	{"set unrecorded_bound = 0 ", change(func(_ *statementCall, cp *record.Checkpoint) { cp.Bound = 0 })},
	{"set foreign_seen = true ", change(func(_ *statementCall, cp *record.Checkpoint) { cp.Foreign = true })},
	{"set foreign_seen = false ", change(func(_ *statementCall, cp *record.Checkpoint) { cp.Foreign = false })},
	{"set others_subject = nullif(", change(func(s *statementCall, cp *record.Checkpoint) { cp.Others = s.param("nullif(").(string) })},
	{"set commit_lsn = $1::pg_lsn, ordinal = $2", (*statementCall).advance},
	{"select pg_catalog.pg_current_snapshot()::text", (*statementCall).readSnapshot},
	{"with advanced as (select slot, ctid", (*statementCall).record},
	{`from "public"."outbox_relay_leftovers"`, none},
	{`select exists (select from "public".`, func(s *statementCall) [][]any {
		return [][]any{{slices.ContainsFunc(s.w.postgres.rows, s.pending)}}
	}},
})

type model struct {
	text   string
	answer func(*statementCall) [][]any
}

// modelOf returns what answers the statement; nil: its answer doesn't depend on the history.
func modelOf(sql string) func(*statementCall) [][]any {
	for _, model := range statements {
		if strings.Contains(sql, model.text) {
			return model.answer
		}
	}
	for _, table := range []string{"checkpoints", "history", "batches", "backlog", "leftovers", "recent", "lost", "holds"} {
		if strings.Contains(sql, `"outbox_relay_`+table+`"`) {
			panic(fmt.Sprintf("the model doesn't know the statement %s", sql))
		}
	}
	return nil
}

// statementCall is a statement with its parameters.
type statementCall struct {
	*pgClient // whose mu is held
	sql       string
	types     *pgconn.StatementDescription
}

var types = pgtype.NewMap()

var parameter = regexp.MustCompile(`\$(\d+)`)

// params returns the values of the parameters that follow the text.
func (s *statementCall) params(behind string) (values []any) {
	_, rest, _ := strings.Cut(s.sql, behind)
	for _, number := range parameter.FindAllStringSubmatch(rest, -1) {
		i, _ := strconv.Atoi(number[1])
		values = append(values, s.value(i-1))
	}
	return values
}

// param returns the value of the parameter right behind the text.
func (s *statementCall) param(behind string) any {
	_, rest, found := strings.Cut(s.sql, behind)
	if at := parameter.FindStringSubmatchIndex(rest); found && at != nil && at[0] == 0 {
		i, _ := strconv.Atoi(rest[at[2]:at[3]])
		return s.value(i - 1)
	}
	panic(fmt.Sprintf("no parameter behind %q in %s", behind, s.sql))
}

// value returns the value of a parameter.
func (s *statementCall) value(i int) any {
	oid := s.types.ParamOIDs[i]
	known, ok := types.TypeForOID(oid)
	if !ok { // such as an LSN
		return string(s.bound.Parameters[i])
	}
	value, err := known.Codec.DecodeValue(types, oid, formatOf(s.bound.ParameterFormatCodes, i), s.bound.Parameters[i])
	if err != nil {
		panic(err)
	}
	return value
}

func (s *statementCall) lsn(behind string) pglogrepl.LSN { return parse(s.param(behind)) }

func parse(text any) pglogrepl.LSN {
	at, err := postgres.ParseLSN(text.(string))
	if err != nil {
		panic(err)
	}
	return at
}

// encode writes rows in the formats that the client has asked for.
func (s *statementCall) encode(rows [][]any) (encoded [][][]byte) {
	for _, row := range rows {
		values := make([][]byte, len(row))
		for i, value := range row {
			var err error
			if values[i], err = types.Encode(s.types.Fields[i].DataTypeOID, formatOf(s.bound.ResultFormatCodes, i), value, []byte{}); err != nil {
				panic(fmt.Sprintf("column %d of %s: %v", i, s.sql, err))
			}
		}
		encoded = append(encoded, values)
	}
	return encoded
}

func none(*statementCall) [][]any { return nil }

// table returns the number of the table whose rows the statement is about.
func (s *statementCall) table() int {
	if strings.Contains(s.sql, `"public"."orders"`) {
		return 1
	}
	return 0
}

// pending reports whether the row is pending, and of that table.
func (s *statementCall) pending(r row) bool {
	table, _ := r.own()
	return table == s.table() && r.status == "pending" && !r.isInvisible
}

func (s *statementCall) readSlot() [][]any {
	slot := s.w.postgres.slot
	if slot == nil {
		return nil
	}
	pid := 0
	if s.reader != nil {
		pid = 1
	}
	confirmed, end := slot.confirmed.String(), s.w.postgres.wal.String()
	return [][]any{{"pgoutput", "logical", s.database, false, false, pid > 0, pid, "", confirmed, confirmed, end, "reserved", "", nil, nil, false}}
}

func (s *statementCall) readState() [][]any {
	publication := s.catalog.rows(s.sql, s.bound.Parameters, s.bound.ParameterFormatCodes, nil)[0][1]
	return [][]any{{snapshotOf(s.w.postgres.rows), string(publication), s.w.postgres.wal.String(), nil}}
}

// rows returns the rows as the statement sees them.
func (s *statementCall) rows() []row {
	if s.repeatable && s.snapshot == nil {
		s.snapshot = append([]row{}, s.w.postgres.rows...)
	}
	if s.repeatable {
		return s.snapshot
	}
	return s.w.postgres.rows
}

func (s *statementCall) readSnapshot() [][]any { return [][]any{{snapshotOf(s.rows())}} }

func (s *statementCall) create() [][]any {
	if s.w.postgres.checkpoint == nil {
		s.w.postgres.checkpoint = &record.Checkpoint{Format: 2, Phase: record.Creating, SystemID: system, Timeline: 1, Stream: streamName,
			StreamCreated: s.param("$4, ").(time.Time), Sequence: uint64(s.param("$5, ").(int64)), Publication: s.param("0, nullif(").(string)}
	}
	return nil
}

// read returns the checkpoint's row.
func (s *statementCall) read() [][]any {
	cp := s.w.postgres.checkpoint
	if cp == nil {
		return nil
	}
	return [][]any{{int64(s.w.postgres.epoch), cp.Format, string(cp.Phase), cp.SystemID, cp.Timeline, cp.Position.Commit.String(), int64(cp.Position.Ordinal), cp.Confirmed.String(),
		cp.Stream, cp.StreamCreated, int64(cp.Sequence), cp.MessageID, cp.Bound, cp.Foreign, cp.Others, cp.Publication, cp.Backfilled, cp.UpdatedAt}}
}

func (s *statementCall) readFacts() [][]any {
	return [][]any{{maps.Clone(s.facts), "", "", uint32(1), time.Now(), 1, int64(s.w.postgres.checkpoint.Sequence), false, nil, 0}}
}

func (s *statementCall) claim() [][]any {
	s.w.postgres.epoch++
	s.write(s.w.postgres.checkpoint)
	return s.read()
}

func (s *statementCall) claimed() [][]any {
	return [][]any{{s.param("epoch = ").(int64) == int64(s.w.postgres.epoch)}}
}

func (s *statementCall) age() [][]any {
	if s.w.postgres.checkpoint == nil {
		return [][]any{{-1.0}}
	}
	return [][]any{{time.Since(s.w.postgres.checkpoint.UpdatedAt).Seconds()}}
}

// write makes this the checkpoint's row, which takes WAL.
func (s *statementCall) write(cp *record.Checkpoint) {
	cp.UpdatedAt = time.Now()
	if s.w.postgres.wal += 8; cp.Confirmed > s.w.postgres.checkpoint.Confirmed {
		s.w.tell("up to %s may be confirmed", cp.Confirmed)
	}
	s.w.postgres.checkpoint, s.version = cp, s.version+1
	s.moved.Broadcast()
}

// change returns the answer to a statement that changes the checkpoint if the client has claimed it.
func change(how func(*statementCall, *record.Checkpoint)) func(*statementCall) [][]any {
	return func(s *statementCall) [][]any {
		if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
			return [][]any{{""}}
		}
		cp := *s.w.postgres.checkpoint
		how(s, &cp)
		s.write(&cp)
		return [][]any{{s.ctid()}}
	}
}

// advance moves the checkpoint, and writes the outcomes of events.
func (s *statementCall) advance() [][]any {
	p := &s.w.postgres
	cp := *p.checkpoint
	cp.Position.Commit, cp.Position.Ordinal = s.lsn("commit_lsn = "), uint64(s.param("ordinal = ").(int64))
	if s.param(" and epoch = ").(int64) != int64(p.epoch) || cp.Position.Compare(p.checkpoint.Position) < 0 ||
		strings.Contains(s.sql, "ctid = $") && s.param("ctid = ").(string) != s.ctid() {
		return s.outcomes("")
	}
	cp.Sequence, cp.Confirmed = uint64(s.param("stream_sequence = ").(int64)), max(cp.Confirmed, s.lsn("greatest(confirmed_lsn, "))
	if id, ok := s.param("nullif(coalesce(").(string); ok {
		cp.MessageID = id
	}
	if strings.Contains(s.sql, "stepped as (") {
		s.tables.batch.Done += int(s.param("done = done + ").(int32))
	}
	s.listStep(cp.Sequence)
	if strings.Contains(s.sql, "appended as (") {
		s.appendHolds()
	}
	s.write(&cp)
	s.w.tell("the checkpoint is at event %s and %d", cp.Position, cp.Sequence)
	return s.outcomes(s.ctid())
}

// record writes outcomes and leaves the checkpoint.
func (s *statementCall) record() [][]any {
	if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
		return s.outcomes("")
	}
	defer s.disturbStart(slices.Clone(s.w.postgres.rows))
	return s.outcomes(s.ctid())
}

// outcomes writes the outcomes of events to their rows, unless the version of the checkpoint's row is empty. It
// returns that, and zero values for the statement's other results.
func (s *statementCall) outcomes(version string) [][]any {
	for _, kind := range []struct {
		list, status string
		versions     int // the place of that array among the list's
	}{{"sent_listed", "published", 1}, {"bad_listed", "failed", 3}} {
		_, list, found := strings.Cut(s.sql, kind.list)
		if !found || version == "" {
			continue
		}
		arrays := (&statementCall{pgClient: s.pgClient, sql: list[:strings.Index(list, " as u(")], types: s.types}).params("unnest(")
		for i, id := range texts(arrays[0]) {
			rowVersion := ""
			if s.w.mix.Rows {
				rowVersion = texts(arrays[kind.versions])[i]
			}
			reason := ""
			if kind.status == "failed" {
				reason = texts(arrays[1])[i]
			}
			s.w.postgres.outcome(tables[s.table()].ids+id, kind.status, rowVersion, reason)
		}
	}
	result := []any{version}
	for _, field := range s.types.Fields[1:] {
		result = append(result, map[uint32]any{pgtype.Int8OID: 0, pgtype.TextArrayOID: []string{}, pgtype.XIDOID: uint32(0)}[field.DataTypeOID])
	}
	return [][]any{result}
}

// ctid returns the version of the checkpoint's row.
func (s *statementCall) ctid() string { return fmt.Sprintf("(0,%d)", s.version) }
