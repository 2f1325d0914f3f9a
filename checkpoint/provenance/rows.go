package provenance

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
)

// Row has the traces that show when a row was inserted and finished. Times are microseconds since 1970, and 0 if the row has none.
type Row struct {
	Created, Finished int64
	Xmin              uint32
}

// Order says how a row's last write relates to a moment.
type Order int

// A row is Unknown if it was created before the moment, and nothing shows whether it was done by then.
const (
	Before Order = iota
	Unknown
	After
)

// Clock places the rows of one table. A transaction id is the best trace: it needs no clock and no time zone. But it has only
// 32 bits, and any later write replaces it, so it can prove that a row is old, and the times must agree that it is new.
type Clock struct {
	now             int64    // the next transaction
	rewrites        []uint32 // the transactions that may have rewritten all rows, as ALTER COLUMN TYPE does
	evidentRewrites []uint32 // those of them that evidently have
	skew            int64    // by how much the times can be ahead
}

// ReadClock returns the clock of a table that has its layout. now is the present moment.
func ReadClock(ctx context.Context, conn *pgx.Conn, t outbox.Table, now Moment) (c Clock, err error) {
	c.now = now.XID
	m := t.Mapping()
	c.skew = m.Skew().Microseconds()
	err = conn.QueryRow(ctx, `select `+m.RewriteXIDs()+`, `+m.EvidentRewriteXIDs()).Scan(&c.rewrites, &c.evidentRewrites)
	return c, fault.Wrap(err, "read when %s was altered", t)
}

// MaxXIDAge is how old a moment's transaction id may be, since a row's wraps around. maxXIDLead allows for transactions since now.
const (
	MaxXIDAge  = 1 << 30
	maxXIDLead = 1 << 28
)

// CompareWrite places the row's last write by its transaction alone.
func (c Clock) CompareWrite(r Row, m Moment) Order {
	switch sinceNow := int64(int32(r.Xmin - uint32(c.now))); {
	case m.XID == 0 || c.now-m.XID > MaxXIDAge || r.Xmin == 0:
		return Unknown
	case c.now+sinceNow < m.XID || sinceNow > maxXIDLead:
		return Before
	case slices.Contains(c.rewrites, r.Xmin):
		return Unknown
	}
	return After
}

// IsOldRewrittenRow reports whether the row was created before the moment, and its xmin can't show that because of a rewrite or a move.
func (c Clock) IsOldRewrittenRow(r Row, m Moment) bool {
	isXminVoid := m.XID == 0 || slices.Contains(c.evidentRewrites, r.Xmin)
	return isXminVoid && c.CompareTime(r.Created, m) == Before
}

// CompareTime reports whether a row's timestamp is before or after the moment. The result is Unknown if the timestamp is 0, or if an
// unknown time zone could change the answer.
func (c Clock) CompareTime(micros int64, m Moment) Order {
	at := m.At.UnixMicro()
	earliest := micros - c.skew
	if micros%1e6 == 0 { // the column may round to seconds
		earliest -= 1e6
	}
	switch {
	case micros == 0, m.At.IsZero():
		return Unknown
	case micros+c.skew < at:
		return Before
	case earliest >= at:
		return After
	}
	return Unknown
}

// Compare places the time at which the row was finished, or else inserted.
func (c Clock) Compare(r Row, m Moment) Order {
	at := m.At.UnixMicro()
	written := c.CompareWrite(r, m)
	switch {
	case written == Before, r.Finished != 0 && r.Finished < at:
		return Before
	case written == After && (r.Finished != 0 || r.Created == 0 || r.Created >= at):
		return After
	case c.CompareTime(max(r.Created, r.Finished), m) == After:
		return After
	}
	return Unknown
}

// prefixOf returns the prefix with which the row was published.
func (known *Table) prefixOf(r Row, c Clock) string {
	for _, name := range slices.Backward(known.Names[1:]) {
		order := c.Compare(r, name.Since)
		if order == After || order == Unknown && (c.CompareWrite(r, name.Since) == After || max(r.Created, r.Finished) >= name.Since.At.UnixMicro()) {
			return name.Prefix
		}
	}
	return known.Names[0].Prefix
}

// FormerIDs returns the ids that rows of one table had in their first messages, if the table had another name then. It takes
// the rows' own ids, and returns them by the ids that the relay knows.
func FormerIDs(ctx context.Context, conn *pgx.Conn, tables, t outbox.Table, ids []string) (map[string]string, error) {
	r, err := Read(ctx, conn, tables)
	if err != nil {
		return nil, err
	}
	known := r.Find(t)
	if known == nil || len(known.Names) < 2 {
		return nil, nil
	}
	clock, err := ReadClock(ctx, conn, t, r.Now)
	if err != nil {
		return nil, err
	}
	var id string
	var xmin pgtype.Uint32
	var created, finished pgtype.Timestamptz
	m := t.Mapping()
	former := map[string]string{}
	rows, _ := conn.Query(ctx, `select `+m.ID()+`, `+m.Xmin()+`, `+m.Time("created_at")+`::timestamptz, `+m.Time("published_at")+`::timestamptz
		from `+m.Name+` e where `+m.IsAmong("$1"), m.Argument(ids...))
	_, err = pgx.ForEachRow(rows, []any{&id, &xmin, &created, &finished}, func() error {
		if prefix := known.prefixOf(Row{Micros(created.Time), Micros(finished.Time), xmin.Uint32}, clock); prefix != Prefix(t) {
			former[t.Naming.Name(id)] = prefix + id
		}
		return nil
	})
	return former, fault.Wrap(err, "read rows of %s", t)
}

// Micros returns a time of a Row. One before 1971 is a placeholder.
func Micros(t time.Time) int64 {
	if t.Year() < 1971 {
		return 0
	}
	return t.UnixMicro()
}
