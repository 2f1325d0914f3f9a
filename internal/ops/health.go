package ops

import (
	"fmt"
	"net/http"

	"outbox-relay/internal/relay"
)

// healthz says whether a restart is worth trying (status 503) or not (200). It is not for a relay that
// advances, has nothing to do, or waits for what a restart does not fix, such as a stream that can't be
// reached. It is for one that has halted, and for one that is stalled, unless it was restarted for that
// already without success. A relay that stays up never asks for a restart, which would make its pod unready.
func (s *Server) healthz(w http.ResponseWriter, _ *http.Request) {
	at := s.Relay.Status()
	switch {
	case s.Admin.StayUp && (at.Stalled != "" || at.State == relay.Halted):
		answer(w, true, "ok, because OUTBOX_ON_FATAL is wait: "+described(at))
	case at.Stalled != "" && at.Restart:
		answer(w, false, "stalled: "+at.Stalled)
	case at.Stalled != "":
		answer(w, true, "ok, because another restart would not help: stalled: "+at.Stalled)
	case at.State == relay.Halted:
		answer(w, false, described(at))
	case at.Trouble.Why != "":
		answer(w, true, "ok, since a restart would not help: "+described(at))
	default:
		answer(w, true, "ok")
	}
}

// readyz says whether the relay does its part (status 200): events flow, or it stands by to take over from
// the relay that publishes them. Otherwise (503) it says what is in the way. With the parameter verbose, a
// line follows for each problem.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	at := s.Relay.Status()
	ready := at.State == relay.Streaming || at.State == relay.Backfilling || at.State == relay.Standby
	ready = ready && at.Stalled == "" && at.Trouble.Why == ""
	if !ready && at.State == relay.Streaming { // scripts look for "streaming" in the body, and ignore the status code
		at.State = "blocked"
	}
	answer(w, ready, described(at))
	if r.URL.Query().Has("verbose") {
		for _, p := range s.Relay.Board().List() {
			printAdvice(w, "%s %s: %s", p.Kind.Effect, p.Kind.Name, p.Fault())
		}
	}
}

// described returns the state, and what is in the relay's way if anything is.
func described(at relay.Status) string {
	switch {
	case at.Stalled != "":
		return string(at.State) + ": stalled: " + at.Stalled
	case at.Trouble.Why != "":
		return string(at.State) + ": " + at.Trouble.Why
	case at.Others != "":
		return fmt.Sprintf("%s, one event at a time: other clients publish to the stream on %s: %s", at.State, at.Others, relay.OthersFault(at.Others).Remedy)
	}
	return string(at.State)
}

// answer writes one line of text, for probes and for people with curl.
func answer(w http.ResponseWriter, ok bool, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	printAdvice(w, "%s", text)
}
