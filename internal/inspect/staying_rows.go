package inspect

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

const (
	// maxStayingRows is how many pending rows of a table CheckStayingRows watches.
	maxStayingRows = 20_000
	// markLimit is how long a relay that is on time takes at most to publish and mark a row.
	markLimit = 4 * time.Second
)

// CheckStayingRows predicts the refusal of a first start with OUTBOX_FOLLOW=rows, while another relay holds the slot. Only that
// start can ask the slot which rows it delivers. But a row that the running relay leaves pending is none of them.
func CheckStayingRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table) error {
	ofTables, err := postgres.ReadEach(ctx, conn, tables.All(), func(ctx context.Context, conn postgres.Queryer, t outbox.Table) ([]string, error) {
		m := t.Mapping()
		ids, err := postgres.Value[[]string](ctx, conn, `select array(select `+t.Known(m.ID())+` from `+m.Name+` e
			where `+m.State()+` = 'pending' limit $1)`, maxStayingRows)
		return ids, fault.Wrap(err, "look for pending rows of %s", t)
	})
	if err != nil {
		return err
	}
	pending := slices.Concat(ofTables...)
	deadline := time.Now().Add(markLimit)
	err = wait.Until(ctx, 250*time.Millisecond, func() (bool, error) {
		if len(pending) == 0 {
			return true, nil
		}
		states, err := tables.RowStates(ctx, conn, pending)
		pending = slices.DeleteFunc(pending, func(id string) bool { return states[id].Status != "pending" })
		return len(pending) == 0 || time.Now().After(deadline), err
	})
	if err != nil || len(pending) == 0 {
		return err
	}
	return &fault.Error{
		What: fmt.Sprintf("%d rows stay pending next to the running relay, first in table %s, so the first start with OUTBOX_FOLLOW=rows would stop",
			len(pending), tables.Parts(pending)[0].Table),
		Remedy: "if that relay is behind, wait for it; otherwise mark the rows that are never to be published, " +
			"or set OUTBOX_PUBLISH_PENDING=true to publish them"}
}
