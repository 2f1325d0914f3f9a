package startup

import (
	"context"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/relay/endpoints"
)

// PublishAgain carries out `adopt --publish-again`: the operator consents that a start with these settings publishes the rows
// that were published or scheduled under former ones. It needs only Postgres, and a relay may be running. approve gets the steps,
// and says whether to take them.
func (a *Adoption) PublishAgain(ctx context.Context, approve func(steps []string) (bool, error)) error {
	e := a.conns
	if err := endpoints.InOrder(ctx, e.ConnectAs("outbox-relay adopt"), e.LoadTables); err != nil {
		return err
	}
	var steps []string
	if formers := e.DB.Tables.Earlier().Formers; len(formers) > 0 {
		steps = []string{a.describeConsent(ctx, formers)}
	}
	if isApproved, err := approve(steps); err != nil || !isApproved {
		return err
	}
	return tableset.RecordConsent(ctx, e.DB.SQL, e.Config.Table)
}

// describeConsent also works if the rows can't be counted, since the consent is the way past that.
func (a *Adoption) describeConsent(ctx context.Context, formers []tableset.Former) string {
	db := a.conns.DB
	step := "let the next start with these variables PUBLISH EVERY PENDING ROW, even if it was published before or is scheduled for later"
	if !db.Tables.AsConfigured().Columns.FollowsRows {
		step = "let a backfill with these variables PUBLISH EVERY PENDING ROW, even if it was published before or is scheduled for later"
	}
	if found, _ := inspect.FindFormerRows(ctx, db.SQL, db.Tables.AsConfigured().All(), formers); found != nil {
		step += ": " + found.What
	}
	return step
}
