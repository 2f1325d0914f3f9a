package ops

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Limits of what a browser can make the relay's process and Postgres do.
const (
	parkedListed = 50               // rows in the list, the newest
	parkedFresh  = 5 * time.Second  // Postgres is asked no more often, however many look
	parkedLimit  = 10 * time.Second // for Postgres to answer
)

// parkedList is the answer of /api/parked.
type parkedList struct {
	Failed    int64              `json:"failed"`    // how many rows have failed
	Followers int64              `json:"followers"` // how many of those only wait behind another
	Exact     bool               `json:"exact"`     // false: failed is a lower bound
	Rows      []outbox.FailedRow `json:"rows"`      // see outbox.Parked.Newest

	err error // why there is no list
}

// readParked lists the failed events as they are in Postgres.
func (a Admin) readParked(ctx context.Context) (list parkedList, validFor time.Duration) {
	// Others wait for this answer, too, so it does not end with the request that asked first.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), parkedLimit)
	defer cancel()
	a.lockLimit = postgres.CheckLockLimit
	err := a.useAndRetry(ctx, outbox.CensusSettings(), func(conn *pgx.Conn) error {
		parked, err := a.Table.ReadParked(ctx, conn, parkedListed)
		list = parkedList{Failed: parked.Count, Followers: parked.Followers, Exact: parked.IsExact, Rows: parked.Newest}
		return err
	})
	list.err = err
	return list, parkedFresh
}

// listParked shows types, ids and reasons of parked events. Only the values in a reason need the token.
func (s *Server) listParked(_ http.ResponseWriter, r *http.Request) (any, error) {
	list := s.parked.get(r.Context())
	if !s.hasToken(r) {
		list.Rows = slices.Clone(list.Rows) // all requests share the cached list
		for i, row := range list.Rows {
			list.Rows[i].Reason = quote.HideValues(row.Reason)
		}
	}
	return list, list.err
}
