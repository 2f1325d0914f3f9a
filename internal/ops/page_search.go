package ops

import (
	"context"
	"net/http"
	"time"
)

// maxPageContent is how many bytes of a payload the page gets. Its searches use the relay's memory.
const maxPageContent = 64 << 10

// searchTimeout is below the server's limit for writing an answer.
const searchTimeout = 25 * time.Second

// searchAnswer is the answer of /api/show.
type searchAnswer struct {
	Events []details `json:"events"`
	Notes  []string  `json:"notes"`
	Hidden bool      `json:"hidden"` // payloads, headers and aggregate ids are left out, since the request has no token
}

// search answers the page's search box. One search runs at a time, which bounds what browsers can cost the servers.
func (s *Server) search(_ http.ResponseWriter, r *http.Request) (any, error) {
	query := Show{ID: r.URL.Query().Get("id"), AggregateID: r.URL.Query().Get("aggregate_id")}
	if (query.ID == "") == (query.AggregateID == "") {
		return nil, refusal(http.StatusBadRequest, "pass either id or aggregate_id")
	}
	hidden, err := s.hidesContent(r)
	if err != nil {
		return nil, err
	}
	if hidden && query.AggregateID != "" {
		return nil, s.refuseAggregateSearch()
	}
	answer := searchAnswer{Events: []details{}, Hidden: hidden}
	if !s.searching.TryLock() {
		return nil, refusal(http.StatusTooManyRequests, "another search is running: try again")
	}
	defer s.searching.Unlock()
	ctx, cancel := context.WithTimeout(r.Context(), searchTimeout)
	defer cancel()
	result, err := s.Admin.locate(ctx, query, maxPageContent)
	if err != nil {
		return nil, err
	}
	answer.Notes = result.Notes
	if answer.Hidden {
		result.HideContent(s.Admin.Sink.Message)
	}
	for _, e := range result.Events {
		answer.Events = append(answer.Events, append(details{{"event", e.ID}}, describeEvent(e)...))
	}
	return answer, nil
}

// refuseAggregateSearch is the answer to a search by aggregate without a token. An aggregate's id can be a person's, and easy to guess.
func (s *Server) refuseAggregateSearch() error {
	const command = "run `outbox-relay show --aggregate-id ID`"
	if s.Token == nil {
		return refusal(http.StatusForbidden, "a search by aggregate id needs OUTBOX_HTTP_TOKEN, which is not set: set it, or %s", command)
	}
	return refusal(http.StatusUnauthorized, "a search by aggregate id needs the token of OUTBOX_HTTP_TOKEN: enter it, send it as a bearer token, or %s", command)
}
