package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/http"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
)

// relayTimeout is how long the relay of this machine may take to answer.
const relayTimeout = 2 * time.Second

// askRelays returns the report of the relay at this address, with the problems that the slot's relay has recorded.
func askRelays(f *facts.Set, addr string) facts.Fact[facts.Report] {
	return facts.Once(func(ctx context.Context) (facts.Report, error) {
		report := askRelay(ctx, addr, f.Settings.Relay.Table.Slot)
		report.IsAddressTaken = f.Settings.Relay.StayUp && report.State == "" && hasListener(ctx, addr)
		report.FailedStart = readFailedStart(ctx, f)
		recorded, err := readBlockage(ctx, f)
		for _, p := range recorded {
			i := slices.IndexFunc(report.Problems, func(own problem.Problem) bool { return own.Kind == p.Kind })
			switch {
			case i < 0 && !isPublishing(report.State):
				report.Problems = append(report.Problems, p)
			case i >= 0 && quote.HideValues(p.What) != p.What: // the record only adds the values that HTTP hides
				report.Problems[i] = p
			}
		}
		return report, err
	})
}

// hasListener reports whether a program accepts connections on addr.
func hasListener(ctx context.Context, addr string) bool {
	conn, err := (&net.Dialer{Timeout: relayTimeout}).DialContext(ctx, "tcp", addr)
	return err == nil && conn.Close() == nil
}

// askRelay asks the relay that serves on OUTBOX_HTTP_ADDR for its state, and for the problems that no check finds:
// a check's result is newer than the relay's. The state is empty if no relay answers, or that of another slot.
func askRelay(ctx context.Context, addr, slot string) facts.Report {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	// The highest numbers there can be, so that the answer has neither history nor log.
	const nothingOld = "/api/status?history=9000000000000000000&log=9000000000000000000&survey=no"
	body, code, err := get(ctx, addr, nothingOld)
	var at pageStatus
	if err != nil || code != http.StatusOK || json.Unmarshal(body, &at) != nil || at.Slot != slot || at.State == "" {
		return facts.Report{}
	}
	// A relay of another release may have no board, or kinds that this one doesn't know.
	if at.Trouble != "" && !slices.ContainsFunc(at.Problems, func(p Problem) bool { return p.Effect == string(problem.BlocksAll) }) {
		at.Problems = append(at.Problems, Problem{What: at.Trouble, Kind: problem.SessionFailed.Name, Remedy: "see its log for details; /readyz says when the problem is over"})
	}
	reported := fromProblems(at.Problems)
	for i, p := range reported {
		if p.Kind.Effect == problem.BlocksAll && !isPublishing(relay.State(at.State)) {
			reported[i].What = "the relay on this machine is " + at.State + ": " + p.What
		}
	}
	return facts.Report{State: relay.State(at.State), Trouble: at.Trouble, Problems: reported}
}

func isPublishing(state relay.State) bool {
	return state == relay.Streaming || state == relay.Backfilling
}

// fromProblems returns those of a relay's problems that no check finds.
func fromProblems(listed []Problem) (found []problem.Problem) {
	for _, p := range listed {
		if kind := cmp.Or(problem.Named(p.Kind), &problem.Kind{Name: p.Kind, Effect: problem.Effect(p.Effect)}); !checks.Finds(kind) {
			found = append(found, problem.Problem{Kind: kind, What: p.What, Remedy: p.Remedy, SQL: p.SQL, Shell: p.Shell})
		}
	}
	return found
}
