package ops

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/inspect/locate"
	"outbox-relay/outbox"
)

// Limits of what a browser can make the relay's process and Postgres do.
const (
	parkedListed = 50               // rows in the list, the newest
	parkedFresh  = 5 * time.Second  // Postgres is asked no more often, however many look
	parkedLimit  = 10 * time.Second // for Postgres to answer
)

// parked lists the failed events as they are in Postgres. It asks only when somebody looks, and keeps the
// answer for parkedFresh. Safe for concurrent use.
type parked struct {
	admin Admin // connects for each question

	mu    sync.Mutex // held while Postgres is asked, so that those who come meanwhile share the answer
	asked time.Time  // when list and err were read; zero: they are out of date
	list  parkedList
	err   error // why there is no list
}

// parkedList is the answer of /api/parked.
type parkedList struct {
	Failed int64              `json:"failed"` // how many rows have failed
	Exact  bool               `json:"exact"`  // false: failed is a lower bound
	Rows   []outbox.FailedRow `json:"rows"`   // the newest of them
}

// get returns the list, which is at most parkedFresh old.
func (p *parked) get(ctx context.Context) (parkedList, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.asked) < parkedFresh {
		return p.list, p.err
	}
	// Others wait for this answer, too, so it does not end with the request that asked first.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), parkedLimit)
	defer cancel()
	p.list = parkedList{}
	admin := p.admin
	p.err = admin.use(ctx, outbox.CensusSettings(), func(conn *pgx.Conn) (err error) {
		p.list.Failed, p.list.Exact, p.list.Rows, err = admin.Table.Failures(ctx, conn, parkedListed)
		for i, row := range p.list.Rows {
			p.list.Rows[i].Reason = locate.HideReason(row.Reason)
		}
		return err
	})
	p.asked = time.Now()
	return p.list, p.err
}

// listParked needs no token: it shows types, ids and reasons of failed events, and no payload.
func (s *Server) listParked(_ http.ResponseWriter, r *http.Request) (any, error) {
	return s.parked.get(r.Context())
}
