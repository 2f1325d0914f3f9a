package migrations

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// step is one way in which a database can differ from the definition. It has either a fix or a refusal.
// Its SQL runs with search_path set to pg_catalog.
type step struct {
	// drift describes the difference, for the log and the doctor.
	drift string
	// when are boolean expressions that all hold if the step applies. Each is parsed only after those before
	// it held, so it may name an object whose existence they checked. None may fail because an earlier step's
	// fix hasn't run: Drift evaluates them without fixing anything.
	when []string
	// fix is PL/pgSQL that removes the difference.
	fix string
	// refusal is a query for a fault and its remedy, as two texts. If it returns a row, nothing may be changed.
	refusal string
	// readsOutbox says that a condition or the refusal locks the outbox. expandSteps sets it.
	readsOutbox bool
}

// steps returns the whole definition of t, except the publication. The outbox is checked first, but changed
// after the relay's own tables, so that the application never waits while migrate waits for a relay. Its changes
// come in the order of their locks, the strongest first.
func (t Target) steps() []step {
	if t.isAsIs() {
		return t.expandSteps(t.asIsSteps())
	}
	return t.expandSteps(slices.Concat(
		t.outboxRefusals(), t.triggerRefusals(),
		[]step{t.createSchemaStep()}, t.ownTableSteps(), t.secretSteps(), t.versionSteps(),
		t.outboxSteps(), t.dropGuardSteps(), t.triggerSteps(), []step{t.idIndexStep(), t.failedIndexStep(), t.apiRolesStep()},
		t.functionSteps(), t.guardSteps(),
	))
}

// expandSteps returns the steps with t's names in the place of the placeholders.
func (t Target) expandSteps(steps []step) []step {
	names := t.placeholders()
	expanded := make([]step, len(steps))
	for i, s := range steps {
		expanded[i] = step{drift: s.drift, fix: names.Replace(s.fix), refusal: names.Replace(s.refusal)}
		expanded[i].readsOutbox = strings.Contains(strings.Join(s.when, " ")+s.refusal, "from {table}")
		for _, condition := range s.when {
			expanded[i].when = append(expanded[i].when, names.Replace(condition))
		}
	}
	return expanded
}

// evaluate reports whether the step applies. A refusal is returned as a *fault.Error.
func (s step) evaluate(ctx context.Context, conn postgres.Queryer) (applies bool, err error) {
	for _, condition := range s.when {
		holds, err := postgres.Value[bool](ctx, conn, "select ("+condition+") is true", pgx.QueryExecModeExec)
		if err != nil || !holds {
			return false, err
		}
	}
	if s.refusal == "" {
		return true, nil
	}
	var refused fault.Error
	rows, _ := conn.Query(ctx, s.refusal, pgx.QueryExecModeExec)
	_, err = pgx.ForEachRow(rows, []any{&refused.What, &refused.Remedy}, func() error { return &refused })
	return false, err
}

// findApplying returns the drift of each step that applies, or the first refusal. The steps share their round trips.
func findApplying(ctx context.Context, conn *pgx.Conn, steps []step) (found []string, _ error) {
	results, err := postgres.ReadEach(ctx, conn, steps, func(ctx context.Context, conn postgres.Queryer, s step) (bool, error) {
		return s.evaluate(ctx, conn)
	})
	for i, applies := range results {
		if applies {
			found = append(found, steps[i].drift)
		}
	}
	return found, err
}

// stepsToRun checks that the existing objects can be trusted, and returns t's steps; none if a newer release
// has migrated the database. migrator is an expression for the OID of the role that migrates.
func (t Target) stepsToRun(ctx context.Context, conn *pgx.Conn, migrator string) ([]step, error) {
	if _, err := findApplying(ctx, conn, t.ownerRefusals(migrator)); err != nil {
		return nil, err
	}
	if newer, err := findApplying(ctx, conn, t.newerSchemaSigns()); err != nil || len(newer) > 0 {
		return nil, err
	}
	return t.steps(), nil
}

// publicationFix returns PL/pgSQL that makes the publication publish the columns that messages need. It
// changes nothing if the publication already does.
func (t Target) publicationFix() string {
	if t.isAsIs() {
		return t.placeholders().Replace(t.publishAsIs())
	}
	return t.placeholders().Replace(`if {outbox} is null then
    raise exception 'table % does not exist, and a newer release has migrated its schema', {'table'} using hint = 'Run migrate from that release.';
end if;
perform {schema}.outbox_relay_check_partition_key({outbox});
perform {schema}.outbox_relay_publish({publication_name}, {outbox}, ` + textArray(t.publishedColumns()...) + `);`)
}
