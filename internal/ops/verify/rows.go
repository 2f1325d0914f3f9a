package verify

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/event/header"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// rowReader adds the rows of tables to a sorter. It reads a few pages per statement, so it needs no index and holds
// no long snapshot. A row that is updated meanwhile can be read twice, or not at all: neither causes a finding.
type rowReader struct {
	*Check
	entries *sorter

	attachments               map[uint32]attachment // by the OID of the partition
	rewrites                  []uint32              // see mapping.Table.RewriteXIDs
	baseXID                   uint32                // the newest transaction at the start
	allowsTTL                 bool                  // the stream does
	sawPending, sawTTL        bool
	parked, unread, scheduled int64
}

// largestPayload bounds the memory: a larger one isn't read, and its row is matched by its id.
const largestPayload = 16 << 20

// statementAim is about how long one statement may take.
const statementAim = 200 * time.Millisecond

func (r *rowReader) readTable(ctx context.Context, table outbox.Table) error {
	if err := retryLocked(ctx, func() error { return r.readAttachments(ctx, table) }); err != nil {
		return err
	}
	page := int64(0)
	step := int64(16)
	for range 2 { // the second round reads the pages that were added during the first
		var pages int64
		err := retryLocked(ctx, func() error {
			return r.Conn.QueryRow(ctx, `select longest from `+postgres.TableSize("$1::text::pg_catalog.regclass")+` size`, table.String()).Scan(&pages)
		})
		for err == nil && page < pages {
			began := time.Now()
			end := min(page+step, pages)
			err = retryLocked(ctx, func() error { return r.readPages(ctx, table, page, end, `'published', 'pending'`) })
			if outbox.Unprintable(err) { // the relay will park that row
				err = retryLocked(ctx, func() error { return r.readPages(ctx, table, page, end, `'published'`) })
			}
			page = end
			step = min(2*step, 1024)
			if time.Since(began) > statementAim {
				step = max(step/4, 1)
			}
		}
		if err != nil {
			return fault.Wrap(err, "read rows of %s", table)
		}
	}
	return nil
}

// retryLocked waits for a table's locks as long as a command does. A statement meets a lock conflict before its first row.
func retryLocked(ctx context.Context, read func() error) error {
	return postgres.RetryLocked(ctx, postgres.CommandLockLimit, read)
}

// attachment has the transactions that created and attached a partition.
type attachment struct {
	// AttachedBy are the transactions that attached the partition and its ancestors.
	AttachedBy []uint32 `json:"attached_by"`
	// CreatedBy is the transaction that created it.
	CreatedBy uint32 `json:"created_by"`
}

func (r *rowReader) readAttachments(ctx context.Context, table outbox.Table) error {
	// A table's row type depends on it since its creation, and no rewrite changes that row of pg_depend.
	err := r.Conn.QueryRow(ctx, `select pg_catalog.jsonb_object_agg(relid::oid, pg_catalog.jsonb_build_object(
				'attached_by', array(select i.xmin::text::bigint
					from pg_catalog.pg_partition_ancestors(tree.relid) a join pg_catalog.pg_inherits i on i.inhrelid = a.relid),
				'created_by', (select xmin::text::bigint from pg_catalog.pg_depend
					where refclassid = 'pg_catalog.pg_class'::regclass and refobjid = tree.relid and classid = 'pg_catalog.pg_type'::regclass and deptype = 'i'))),
			`+table.Mapping().RewriteXIDs()+`
		from pg_catalog.pg_partition_tree($1::text::pg_catalog.regclass) tree where isleaf`, table.String()).Scan(&r.attachments, &r.rewrites)
	return fault.Wrap(err, "read the partitions of %s", table)
}

// mayPredateAttachment reports whether a row may have been written before its partition was attached. A rewritten row can be as
// old as its partition.
func (r *rowReader) mayPredateAttachment(partition, xmin uint32) bool {
	a := r.attachments[partition]
	if slices.Contains(r.rewrites, xmin) {
		xmin = a.CreatedBy
	}
	return slices.ContainsFunc(a.AttachedBy, func(xid uint32) bool { return outbox.XIDPrecedes(xmin, xid) })
}

// readPages adds the rows of a range of pages that have one of the states, and counts the others.
func (r *rowReader) readPages(ctx context.Context, table outbox.Table, first, end int64, states string) error {
	var (
		row                                 event.Event
		state                               string
		isLarge, hasTTL                     bool
		created, marked, due                pgtype.Timestamptz
		partition, xmin                     uint32
		attempts, parked, unread, scheduled int64
	)
	m := table.Mapping()
	bound := binding.New(table.Columns, &row)
	columns := []string{"s.state", m.Time("created_at") + "::timestamptz", m.Time("published_at") + "::timestamptz", m.DueTime(), "e.tableoid", "e.xmin",
		m.AttemptsOfMany(), "s.is_large", r.hasLifetime(m)}
	targets := []any{&state, &created, &marked, &due, &partition, &xmin, &attempts, &isLarge, &hasTTL}
	sizes := []string{"0"}
	for _, field := range bound.Fields {
		isRead := "s.state in (" + states + ")"
		switch field.Usual {
		case "payload", binding.Member: // a value that is stored in its row is small, so it isn't converted twice
			isRead += " and not s.is_large"
			sizes = append(sizes, "case when pg_catalog.pg_column_size(e."+postgres.Quote(field.Name)+") > 2000 then pg_catalog.octet_length("+m.Value(field)+")::bigint else 0 end")
		case "id":
		default:
			continue
		}
		columns = append(columns, "case when "+isRead+" then "+m.Value(field)+" end")
		targets = append(targets, field.Value)
	}
	// CASE keeps the planner from walking an index of the time for each range.
	rows, _ := r.Conn.Query(ctx, fmt.Sprintf(`select %s from %s e, lateral (select %s::text as state, %[5]s > %[6]d as is_large offset 0) s where e.ctid >= $1::text::tid and e.ctid < $2::text::tid
			and case when %[4]s >= $4::timestamptz then false else $3::timestamptz is null or %[4]s >= $3 end`, strings.Join(columns, ", "), m.Name, stateOrScheduled(m), m.Time("created_at"),
		strings.Join(sizes, " + "), largestPayload),
		fmt.Sprintf("(%d,0)", first), fmt.Sprintf("(%d,0)", end), nullIfZero(r.From), nullIfZero(r.To))
	_, err := pgx.ForEachRow(rows, targets, func() error {
		r.rowsRead.Add(1)
		switch {
		case row.ID == nil && state == "pending":
			unread++
			return nil
		case state == "scheduled":
			scheduled++
			return nil
		case row.ID == nil:
			parked++
			return nil
		}
		bound.Finish()
		e := entry{id: table.Naming.Name(string(row.ID)), payload: hashPayload(row.Payload), created: provenance.Micros(created.Time), finished: provenance.Micros(marked.Time),
			order: int64(int32(xmin - r.baseXID)), attempts: attempts}
		if state == "pending" {
			e.kind = pendingRow
			e.finished = max(e.created, provenance.Micros(due.Time))
			r.sawPending = true
		}
		if isLarge {
			e.flags |= isIncomparable
		}
		if r.mayPredateAttachment(partition, xmin) {
			e.flags |= isAttached
		}
		if hasTTL {
			e.flags |= mayExpire
			r.sawTTL = true
		}
		return r.entries.add(e, 0)
	})
	if err == nil {
		r.parked += parked
		r.unread += unread
		r.scheduled += scheduled
	}
	return err
}

// hasLifetime returns the condition that the row may have the header Nats-TTL, and that the stream takes it.
func (r *rowReader) hasLifetime(m mapping.Table) string {
	isTTL := func(c event.Constant) bool { return strings.EqualFold(c.Name, header.TTL) }
	if r.allowsTTL && slices.ContainsFunc(m.Columns.HeaderConstants, isTTL) {
		return "true"
	}
	conditions := []string{"false"}
	for _, h := range append([]event.HeaderColumn{{Column: m.Columns.Name("headers"), Name: header.Members}}, m.Columns.HeaderColumns...) {
		value := "e." + postgres.Quote(h.Column)
		if m.Types[h.Column] == "bytea" {
			value = "pg_catalog.encode(" + value + ", 'escape')"
		}
		switch {
		case !r.allowsTTL || m.Types[h.Column] == "":
		case h.Name == header.Members:
			conditions = append(conditions, "pg_catalog.strpos(pg_catalog.lower("+value+"::text), 'nats-ttl') > 0")
		case strings.EqualFold(h.Name, header.TTL):
			conditions = append(conditions, value+" is not null")
		}
	}
	return "(" + strings.Join(conditions, " or ") + ") is true"
}

// stateOrScheduled returns the row's state, or scheduled if the relay can't have published it: it is not due, or the
// application has marked it before it was. The relay may be a second early, and the mark may be rounded by another.
func stateOrScheduled(m mapping.Table) string {
	if !m.Has("due_at") {
		return m.State()
	}
	return fmt.Sprintf(`case when not %[1]s and %[2]s in ('pending', 'published')
		or %[3]s::timestamptz between '1971-01-01' and %[4]s - interval '2 s' and %[2]s = 'published' then 'scheduled' else %[2]s end`,
		m.IsDue(), m.State(), m.Time("published_at"), m.DueTime())
}

func nullIfZero(t time.Time) pgtype.Timestamptz {
	return pgtype.Timestamptz{Time: t, Valid: !t.IsZero()}
}
