package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"slices"

	"outbox-relay/internal/problem"
	"outbox-relay/relay"
)

// hasListener reports whether a program accepts connections on addr.
func hasListener(ctx context.Context, addr string) bool {
	conn, err := (&net.Dialer{Timeout: relayTimeout}).DialContext(ctx, "tcp", addr)
	return err == nil && conn.Close() == nil
}

// askRelay asks the relay that serves on OUTBOX_HTTP_ADDR for its state, and for the problems that no finder finds:
// a finder's result is newer than the relay's. The state is nil if no relay answers, or that of another slot.
func (a Admin) askRelay(ctx context.Context) (state *RelayStatus, reported []problem.Problem) {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	// The highest numbers there can be, so that the answer has neither history nor log.
	const nothingOld = "/api/status?history=9000000000000000000&log=9000000000000000000&survey=no"
	body, code, err := get(ctx, a.HTTP, nothingOld)
	var at pageStatus
	if err != nil || code != http.StatusOK || json.Unmarshal(body, &at) != nil || at.Slot != a.Table.Slot || at.State == "" {
		return nil, nil
	}
	// A relay of another release may have no board, or kinds that this one doesn't know.
	if at.Trouble != "" && !slices.ContainsFunc(at.Problems, func(p Problem) bool { return p.Effect == string(problem.BlocksAll) }) {
		at.Problems = append(at.Problems, Problem{What: at.Trouble, Kind: problem.SessionFailed.Name, Remedy: "see its log for details; /readyz says when the problem is over"})
	}
	reported = fromProblems(at.Problems)
	for i, p := range reported {
		if p.Kind.Effect == problem.BlocksAll && !isPublishing(relay.State(at.State)) {
			reported[i].What = "the relay on this machine is " + at.State + ": " + p.What
		}
	}
	return &RelayStatus{State: at.State, Trouble: at.Trouble}, reported
}

func isPublishing(state relay.State) bool {
	return state == relay.Streaming || state == relay.Backfilling
}

// fromProblems returns those of a relay's problems that no finder finds.
func fromProblems(listed []Problem) (found []problem.Problem) {
	for _, p := range listed {
		if kind := cmp.Or(problem.Named(p.Kind), &problem.Kind{Name: p.Kind, Effect: problem.Effect(p.Effect)}); !hasFinder(kind) {
			found = append(found, problem.Problem{Kind: kind, What: p.What, Remedy: p.Remedy})
		}
	}
	return found
}
