package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox"
)

// Limits of a request to retry.
const (
	retryBody    = 64 << 10         // bytes
	retryTimeout = 25 * time.Second // below the server's limit for writing an answer
	retryRows    = 1000             // ids: as many as the function outbox_retry puts into one message
)

// retryParked sets these rows back to pending, or all that the relay has parked, and returns how many they are.
func (a Admin) retryParked(ctx context.Context, ids []string, all bool) (retried int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, retryTimeout)
	defer cancel()
	err = a.use(ctx, nil, func(conn *pgx.Conn) error {
		if all {
			retried, err = a.retryAll(ctx, conn)
			return err
		}
		ids, err := a.resolveIDs(ctx, conn, ids...)
		if err != nil {
			return err
		}
		retried, err = a.retryListed(ctx, conn, ids)
		return err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: the retry has stopped after %s; retry again to continue with the remaining rows", err, retryTimeout)
	}
	return retried, err
}

// isRetryDenied reports whether the role lacks a privilege that a retry in the first table needs. It is false if Postgres can't be asked.
func (a Admin) isRetryDenied(ctx context.Context) (isDenied bool, validFor time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, parkedLimit)
	defer cancel()
	conn, err := a.dial(ctx, nil)
	if err != nil {
		return false, parkedFresh
	}
	defer hangUp(conn)
	missing, _, _ := a.Table.All()[0].MissingGrants(ctx, conn, outbox.Uses{Retries: true})
	return len(missing) > 0, parkedFresh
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
	retried, err := s.Admin.retryParked(r.Context(), request.IDs, request.All)
	s.parked.invalidate()
	if err == nil || retried > 0 {
		s.Log.Info("retrying failed rows, as requested on the status page", "rows", retried)
	}
	return map[string]int64{"retried": retried}, err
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
