package ops

import (
	"cmp"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
)

//go:embed page
var page embed.FS

// pageFiles serves the files of the status page. They load nothing from elsewhere, and ask only for the
// figures below.
func pageFiles() http.Handler {
	files, err := fs.Sub(page, "page")
	if err != nil {
		panic(err) // the directive above names another folder
	}
	return http.FileServerFS(files)
}

// pageStatus is the answer of /api/status, which the page asks for each second while somebody looks. The
// command status asks for it, too (see askRelay). Its parts are embedded, since the JSON is flat.
type pageStatus struct {
	about
	wal
	events
	State   string `json:"state"`   // a relay.State
	Trouble string `json:"trouble"` // what is in the relay's way, or why it is stalled; empty: nothing
	Reason  string `json:"reason"`  // a relay.Reason; empty: nothing is known to be in the way
	Stalled bool   `json:"stalled"` // nothing moves, and the relay knows no reason
	// Postgres and NATS say whether the relay is connected to them.
	Postgres bool `json:"postgres"`
	NATS     bool `json:"nats"`
	// Unreachable is "postgres" or "nats" if the trouble is that this server doesn't answer. A refused login leaves it empty.
	Unreachable string `json:"unreachable"`
	// CanRetry says that a token is configured, and that the relay's role may retry events.
	CanRetry bool `json:"can_retry"`
	// Problems has all that are on the relay's board, the gravest first.
	Problems []Problem `json:"problems"`
	// HolderProblems are those of the relay that holds the slot; null: this relay is no spare, or hasn't read them yet.
	HolderProblems []Problem `json:"holder_problems"`
	History        []point   `json:"history"` // points that the caller does not have yet, oldest first
	Log            []entry   `json:"log"`     // entries that the caller does not have yet, oldest first
	// LogEnded has the numbers of all entries whose cause is over. When it changes, the page asks for the whole log again.
	LogEnded []int64 `json:"log_ended"`
	// Rows is the last count, which is a few seconds old while somebody looks; null: there is none yet.
	Rows *RowsStatus `json:"rows"`
	// Hidden says that the texts have no values of rows, since the request lacks the token.
	Hidden bool `json:"hidden"`
}

// about is what does not change while a process runs.
type about struct {
	Version      string `json:"version"`
	Started      string `json:"started"` // when; the page recognizes by it that the process is another one
	Table        string `json:"table"`   // schema.table, unquoted
	Slot         string `json:"slot"`
	Stream       string `json:"stream"`
	AfterPublish string `json:"after_publish"` // mark, delete or keep
	Recordable   int    `json:"recordable"`    // the largest value of unrecorded: then the relay reads no further
	HasToken     bool   `json:"has_token"`     // a token is configured, so the page can ask for it
}

// wal is how far the relay is in WAL, as LSNs in Postgres's notation; empty: no session has streamed yet.
type wal struct {
	End       string  `json:"wal_end"`   // of WAL, at the recorder's last look
	Received  string  `json:"received"`  // up to here the relay has read the slot
	Confirmed string  `json:"confirmed"` // before this, Postgres may remove WAL
	Behind    *uint64 `json:"behind"`    // bytes from confirmed to the end; null: not known
	slot
}

// slot is the replication slot as Postgres had it up to a minute ago, plus the WAL written since; empty and
// null: not known.
type slot struct {
	Held   *int64 `json:"wal_held"`   // bytes of WAL that Postgres keeps for it
	Safe   *int64 `json:"wal_safe"`   // bytes that can be written before it is in danger of being lost; null, too: no limit
	Status string `json:"wal_status"` // Postgres's: reserved, extended, unreserved or lost
	Reader string `json:"reader"`     // the client that reads from it, by its address or its process in Postgres; empty: none does
}

func slotOf(at relay.Status) (s slot) {
	seen := at.Slot
	if seen == nil {
		return s
	}
	written := int64(max(at.WAL.End, seen.End) - seen.End)
	s.Held, s.Status = new(seen.Held()+written), seen.WALStatus
	if seen.SafeWALSize != nil {
		s.Safe = new(max(0, *seen.SafeWALSize-written))
	}
	if seen.Active {
		s.Reader = cmp.Or(seen.Reader.Client, "process "+strconv.Itoa(seen.Reader.PID))
	}
	return s
}

// events counts events: first those on their way, then totals since the process was started.
type events struct {
	InFlight     int      `json:"in_flight"`       // sent, and without an outcome
	InFlightSize int      `json:"in_flight_bytes"` // the same in bytes
	Unrecorded   int      `json:"unrecorded"`      // read, and without an outcome in Postgres
	Published    uint64   `json:"published"`       // stored by the stream
	Recorded     uint64   `json:"recorded"`        // with an outcome in Postgres
	Parked       uint64   `json:"parked"`          // can't be published as they are
	Oldest       *float64 `json:"oldest"`          // age of the oldest one that waits, in seconds; null: none does, or it is not known
	BackfillLeft int      `json:"backfill_left"`   // rows that the present backfill has still to publish
	Scheduled    *int64   `json:"scheduled"`       // rows that are not due yet; null: not counted
}

// about collects it, and takes the present time for the start of the process.
func (s Serving) about() about {
	table := s.Admin.Table
	return about{Version: s.Version, Started: time.Now().UTC().Format(time.RFC3339Nano), Table: table.Schema + "." + table.Name, Slot: table.Slot,
		Stream: s.Admin.Sink.Stream.Name, AfterPublish: string(table.Mode), Recordable: relay.MaxUnrecorded, HasToken: s.Token != nil}
}

// status answers with the present state, and with what was added to history and log since the caller's last
// look: the parameters history and log are the highest numbers that it has. Somebody who looks gets fresh
// results of the checks and counts. A command has its own, and its own env files: it sets the parameter survey to "no".
func (s *Server) status(w http.ResponseWriter, r *http.Request) {
	hidden := !s.hasToken(r)
	at := s.Relay.Status()
	problems := s.Relay.Board().List()
	status := pageStatus{
		about: s.about,
		wal:   wal{Behind: behind(at), slot: slotOf(at)},
		events: events{InFlight: at.InFlight.Events, InFlightSize: at.InFlight.Bytes, Unrecorded: at.Unrecorded,
			Published: at.Totals.Published, Recorded: at.Totals.Recorded, Parked: at.Totals.Parked, BackfillLeft: at.Backfill.Left, Oldest: oldest(at),
			Scheduled: s.rows.peekScheduled()},
		State: string(at.State), Trouble: cmp.Or(at.Stalled, at.Trouble.Why), Reason: string(at.Trouble.Reason), Stalled: at.Stalled != "", Postgres: at.Postgres, NATS: at.NATS,
		Problems:    toProblems(problems),
		Unreachable: findUnreachableServer(problems),
		CanRetry:    s.Token != nil && !s.retryDenied.peek(),
		History:     s.history.after(number(r, "history")),
		Log:         s.Journal.listAfter(number(r, "log"), hidden),
		LogEnded:    s.Journal.listEnded(),
		Hidden:      hidden,
	}
	if !hidden {
		status.revealValues(s.Relay.Board().ListWithValues())
	}
	if r.URL.Query().Get("survey") != "no" {
		s.Relay.Board().AskForSurvey()
		status.Rows = s.rows.count.peek()
		status.Problems = addEnvFiles(status.Problems)
		if at.State == relay.Standby {
			status.HolderProblems = s.listHolderProblems(r.Context(), hidden)
		}
	}
	if at.WAL.End != 0 {
		status.End, status.Received, status.Confirmed = at.WAL.End.String(), at.WAL.Received.String(), at.WAL.Confirmed.String()
	}
	writeJSON(w, http.StatusOK, status)
}

// findUnreachableServer goes by the remedy of the problem that stops all events, so that the page's headline can't contradict it.
func findUnreachableServer(problems []problem.Problem) string {
	switch blocker, _ := problem.FirstBlocking(problems); {
	case strings.HasPrefix(blocker.Remedy, fault.CheckPostgresRuns):
		return "postgres"
	case strings.HasPrefix(blocker.Remedy, fault.CheckNATSRuns):
		return "nats"
	}
	return ""
}

// revealValues replaces the problems, and the trouble that repeats one of them, with their whole texts.
func (s *pageStatus) revealValues(problems []problem.Problem) {
	s.Problems = toProblems(problems)
	for _, p := range problems {
		if rest, isTrouble := strings.CutPrefix(s.Trouble, quote.HideValues(p.What)); isTrouble && p.Kind.Effect == problem.BlocksAll {
			s.Trouble = p.What + rest
			return
		}
	}
}

// number reads a parameter of the URL; 0 if it is missing or no number, which asks for everything.
func number(r *http.Request, name string) int64 {
	n, _ := strconv.ParseInt(r.URL.Query().Get(name), 10, 64)
	return n
}

// writeJSON sends what as the whole answer.
func writeJSON(w http.ResponseWriter, code int, what any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(what) // it fails only where the caller has left
}

// answering makes a handler of a function that returns the answer or an error (see refuse).
func answering(handle func(http.ResponseWriter, *http.Request) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		answer, err := handle(w, r)
		if err != nil {
			refuse(w, err)
			return
		}
		writeJSON(w, http.StatusOK, answer)
	})
}

// refused is the error of a request that was at fault itself, with the HTTP status that says how.
type refused struct {
	error
	status int
}

// refusal returns such an error.
func refusal(status int, format string, args ...any) error {
	return refused{fmt.Errorf(format, args...), status}
}

// refuse answers with an error as JSON. Any error but a refusal comes from Postgres or the configuration
// and may pass, so its status is 503.
func refuse(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	if why, ok := errors.AsType[refused](err); ok {
		status = why.status
	}
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	writeJSON(w, status, map[string]string{"error": err.Error()})
}
