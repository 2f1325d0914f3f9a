package ops

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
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
	retryBody    = 64 << 10         // bytes of a request
	retryRows    = 1000             // ids in a request: as many as the function outbox_retry puts into one message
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

// retry sets these rows back to pending, or all that the relay has parked, and returns how many they are.
func (p *parked) retry(ctx context.Context, ids []string, all bool) (retried int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, parkedLimit)
	defer cancel()
	admin := p.admin
	err = admin.use(ctx, nil, func(conn *pgx.Conn) error {
		if all {
			retried, err = admin.Table.RetryAll(ctx, conn)
			return err
		}
		ids, err := admin.resolveIDs(ctx, conn, ids...)
		if err != nil {
			return err
		}
		n, err := admin.Table.Retry(ctx, conn, ids)
		retried = int64(n)
		return err
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.asked = time.Time{} // the list is out of date
	return retried, err
}

// listParked needs no token: it shows types, ids and reasons of failed events, and no payload.
func (s *Server) listParked(_ http.ResponseWriter, r *http.Request) (any, error) {
	return s.parked.get(r.Context())
}

// retryRequest is the body of /api/retry: either ids, or all.
type retryRequest struct {
	IDs []string `json:"ids"`
	All bool     `json:"all"`
}

// retry carries out a retry that the page asks for, and logs it, since it changes rows.
func (s *Server) retry(w http.ResponseWriter, r *http.Request) (any, error) {
	if err := s.authorize(r); err != nil {
		return nil, err
	}
	request, err := readRetry(w, r)
	if err != nil {
		return nil, err
	}
	retried, err := s.parked.retry(r.Context(), request.IDs, request.All)
	if err != nil {
		return nil, err
	}
	s.Log.Info("retrying failed rows, as requested on the status page", "rows", retried)
	return map[string]int64{"retried": retried}, nil
}

// authorize requires the token in the header Authorization. Browsers do not send a bearer token by
// themselves, so another site can't make one retry events. Hashes are compared, so that the time that it
// takes says nothing about the token, nor about its length.
func (s *Server) authorize(r *http.Request) error {
	if s.Token == nil {
		return refusal(http.StatusForbidden, "nothing can be changed here: OUTBOX_HTTP_TOKEN is not set")
	}
	want, err := s.Token()
	if err != nil {
		return err
	}
	scheme, given, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	a, b := sha256.Sum256([]byte(given)), sha256.Sum256([]byte(want))
	if !strings.EqualFold(scheme, "Bearer") || subtle.ConstantTimeCompare(a[:], b[:]) != 1 {
		return refusal(http.StatusUnauthorized, "this is not the token of OUTBOX_HTTP_TOKEN")
	}
	return nil
}

// readRetry reads the body. It insists on application/json, which a form of another site can't send, and on
// known members, so that a misspelt one is not taken for an empty request.
func readRetry(w http.ResponseWriter, r *http.Request) (request retryRequest, err error) {
	if r.Header.Get("Content-Type") != "application/json" {
		return request, refusal(http.StatusUnsupportedMediaType, "the body must be application/json")
	}
	decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, retryBody))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&request)
	large, tooLarge := errors.AsType[*http.MaxBytesError](err)
	switch n := len(request.IDs); {
	case tooLarge:
		return request, refusal(http.StatusRequestEntityTooLarge, "the body has more than %d bytes", large.Limit)
	case err != nil:
		return request, refusal(http.StatusBadRequest, "read the body: %s", err)
	case request.All == (n > 0) || n > retryRows:
		return request, refusal(http.StatusBadRequest, "the body must set all, or list 1 to %d ids", retryRows)
	}
	return request, nil
}
