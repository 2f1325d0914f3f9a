package inspect

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// This file finds rows that look pending and due only because the settings have changed. A start, a spare and doctor share it.

// The search for one kind of rows ends at these numbers.
const (
	maxFormerRows   = 1000
	maxFormerTables = 10
)

// consentRemedy ends each remedy.
const consentRemedy = "run `outbox-relay adopt --publish-again` with the new variables"

// formerRows are the rows of one kind in all tables.
type formerRows struct {
	// kind is that of the first table.
	kind       formerKind
	count      int
	tables     []string
	statements []string
}

func (r *formerRows) hasReachedLimit() bool {
	return r.count >= maxFormerRows || len(r.tables) >= maxFormerTables
}

// FindFormerRows describes the pending rows that were published, withheld or scheduled under former settings. It returns nil
// if no table has any. It changes nothing, and can read whole tables.
func FindFormerRows(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, formers []tableset.Former) (*fault.Error, error) {
	var found []formerRows
	for _, former := range formers {
		ofFormer, err := searchFormerRows(ctx, conn, tables, former)
		if err != nil {
			return nil, err
		}
		found = append(found, ofFormer...)
	}
	if len(found) == 0 {
		return nil, nil
	}
	return describeFormerRows(found, tables[0].Columns.FollowsRows), nil
}

func searchFormerRows(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, former tableset.Former) (found []formerRows, err error) {
	for _, t := range tables {
		for _, kind := range listFormerKinds(t, former) {
			i := slices.IndexFunc(found, func(r formerRows) bool { return r.kind.what == kind.what })
			if i < 0 {
				i = len(found)
				found = append(found, formerRows{kind: kind})
			}
			if err := found[i].add(ctx, conn, t, kind); err != nil {
				return nil, err
			}
		}
	}
	return slices.DeleteFunc(found, func(r formerRows) bool { return r.count == 0 }), nil
}

// add counts the rows of one more table.
func (r *formerRows) add(ctx context.Context, conn *pgx.Conn, t outbox.Table, kind formerKind) error {
	if r.hasReachedLimit() {
		return nil
	}
	n, err := countPendingRows(ctx, conn, t, kind.condition)
	if n == 0 {
		return err
	}
	r.count += n
	r.tables = append(r.tables, t.String())
	if kind.statement != "" {
		r.statements = append(r.statements, kind.statement)
	}
	return err
}

func (r *formerRows) describe() string {
	count := strconv.Itoa(r.count)
	if r.hasReachedLimit() {
		count = "at least " + count
	}
	return fmt.Sprintf("%s pending rows of table %s %s", count, strings.Join(r.tables, ", "), r.kind.what)
}

func (r *formerRows) advise() string {
	if len(r.statements) == 0 {
		return r.kind.fix
	}
	return r.kind.fix + " " + quote.Statement(strings.Join(r.statements, "; "))
}

// describeFormerRows names every kind, since a consent lets them all be published.
func describeFormerRows(found []formerRows, followsRows bool) *fault.Error {
	var findings, restores, fixes []string
	for _, rows := range found {
		findings = append(findings, rows.describe())
		fixes = append(fixes, rows.advise())
		if restore := rows.kind.restore; restore != "" && !slices.Contains(restores, restore) {
			restores = append(restores, restore)
		}
	}
	var choices []string
	if len(restores) > 0 {
		choices = append(choices, strings.Join(restores, ", and "))
	}
	choices = append(choices, strings.Join(slices.Compact(fixes), "; and "))
	purpose := "to let a backfill publish them all"
	if followsRows {
		purpose = "to publish them all"
	}
	return &fault.Error{What: strings.Join(findings, "; "), Remedy: strings.Join(choices, "; or ") + "; or, " + purpose + ", " + consentRemedy}
}

// countPendingRows counts up to maxFormerRows. A row whose outcome waits among the leftovers would not be published.
func countPendingRows(ctx context.Context, conn *pgx.Conn, t outbox.Table, condition string) (n int, err error) {
	m := t.Mapping()
	var batch pgx.Batch // it is one transaction
	batch.Queue(`select pg_catalog.set_config('enable_seqscan', 'on', true)`)
	batch.Queue(`select count(*) from (select from `+m.Name+` e where `+lacksOutcomeSQL(t)+` and `+condition+` limit $2) as former`,
		t.Slot, maxFormerRows).QueryRow(func(row pgx.Row) error { return row.Scan(&n) })
	err = conn.SendBatch(ctx, &batch).Close()
	if postgres.HasCode(err, pgerrcode.QueryCanceled, pgerrcode.UndefinedFunction, pgerrcode.DatatypeMismatch) && ctx.Err() == nil {
		return 0, &fault.Error{Cause: err, What: fmt.Sprintf("the settings have changed, and the rows of table %s can't be compared with the former ones: %s", t, err),
			Remedy: "restore the former variables; or, if every pending row may be published, " + consentRemedy}
	}
	return n, fault.Wrap(err, "compare the rows of %s with the former settings", t)
}

// CheckFormerRows refuses a start that is about to publish all pending rows of these tables, if FindFormerRows finds some.
func CheckFormerRows(ctx context.Context, conn *pgx.Conn, tables []outbox.Table, formers []tableset.Former) error {
	found, err := FindFormerRows(ctx, conn, tables, formers)
	if found == nil {
		return err
	}
	return &fault.Error{What: "the settings have changed, and this start would publish old rows: " + found.What, Remedy: found.Remedy}
}

// CheckSweep is CheckFormerRows for a start with OUTBOX_FOLLOW=rows. publishesPending is OUTBOX_PUBLISH_PENDING.
//
// Without that variable, the first such start stops at any pending row that the slot doesn't deliver. It knows these rows
// exactly, so it is left to find the kept ones.
func CheckSweep(ctx context.Context, conn *pgx.Conn, tables outbox.Table, earlier tableset.Earlier, publishesPending bool) error {
	formers := slices.Clone(earlier.Formers)
	for i := range formers {
		formers[i].Lost.Keeps = formers[i].Lost.Keeps && (earlier.FollowedRows || publishesPending)
	}
	return CheckFormerRows(ctx, conn, tables.All(), formers)
}
