package recording

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
)

// TestStories runs rounds through the stories in testdata, with a real tracker, and without servers. testdata/README.md explains
// their language. -rewrite writes the actual output into the files.
//
// Each story is then repeated once for every call of a port, and that call fails. The round must return that error, and do nothing more.
func TestStories(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatalf("no stories were found: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var told []*story
				datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
					if d.Cmd == "session" {
						told = append(told, newStory(t))
					}
					var settings []string
					for _, arg := range d.CmdArgs {
						settings = append(settings, strings.Join(append([]string{arg.Key}, arg.Vals...), " "))
					}
					return told[len(told)-1].runSteps(append(settings, strings.Split(d.Input, "\n")...))
				})
				for _, s := range told {
					failEachCall(t, s)
				}
			})
		})
	}
}

var errInjected = errors.New("injected failure")

func failEachCall(t *testing.T, told *story) {
	for call := 1; call <= told.database.calls; call++ {
		s := newStory(t)
		s.database.failingCall = call
		for _, step := range told.steps {
			if output := s.runSteps([]string{step}); s.database.calls >= call {
				if !strings.HasSuffix(output, "fails\nerror: "+errInjected.Error()) {
					t.Errorf("after the failure of call %d, the step %q continues:\n%s", call, step, output)
				}
				break
			}
		}
	}
}

// story is one session. Event n commits at LSN 100n in transaction n, and its message has the sequence n.
type story struct {
	t        *testing.T
	rounds   *rounds
	database *fakeDatabase
	steps    []string
}

func newStory(t *testing.T) *story {
	db := &fakeDatabase{limit: recordLimit, nearby: recordLimit, snapshot: "1000:1000:", storedFingerprint: "first",
		state: outbox.State{Publication: "first", WALEnd: 50, Standbys: outbox.NoStandbys}}
	return &story{t: t, database: db, rounds: &rounds{reader: db, writer: db, observer: db, slot: db, shared: &sharedState{},
		tracker:         checkpoint.NewTracker(1000, 0, 50),
		isStreamInDoubt: func() bool { return db.isStreamInDoubt },
		stop:            func(cause error) { db.print("stop reading: %s", cause) },
		outbox:          recovery.Outbox{Publication: "relay", Table: "events", Backfill: true},
		at:              recordedAt{confirm: 50},
		publication:     publication{fingerprint: "first"}}}
}

func (s *story) runSteps(steps []string) string {
	s.database.output = nil
	for _, step := range steps {
		verb, argument, _ := strings.Cut(step, " ")
		if verb == "" {
			continue
		}
		s.steps = append(s.steps, step)
		if !s.changeSettings(verb, argument) && !s.changeEvents(verb, argument) && !s.changeDatabase(verb, argument) && !s.act(verb, argument) {
			s.t.Fatalf("unknown step %q", step)
		}
	}
	return strings.Join(s.database.output, "\n")
}

func (s *story) parseNumber(text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		s.t.Fatal(err)
	}
	return n
}

func (s *story) parseDuration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

// parseRange takes "3" or "1..3".
func (s *story) parseRange(text string) (numbers []uint64) {
	first, last, isRange := strings.Cut(text, "..")
	if !isRange {
		last = first
	}
	for n := s.parseNumber(first); n <= s.parseNumber(last); n++ {
		numbers = append(numbers, n)
	}
	return numbers
}

func (s *story) changeSettings(verb, argument string) (isKnown bool) {
	switch verb {
	case "delay":
		s.rounds.confirms.delay = s.parseDuration(argument)
	case "earlier-end":
		s.rounds.earlierEnd = pglogrepl.LSN(s.parseNumber(argument))
	case "keep":
		s.rounds.outbox.Keep = true
	case "rows":
		s.rounds.pacing.marksSoon = true
	case "several-tables":
		s.database.isSeveral = true
	default:
		return false
	}
	return true
}

func (s *story) changeEvents(verb, argument string) (isKnown bool) {
	r := s.rounds
	switch verb {
	case "store":
		for _, n := range s.parseRange(argument) {
			r.tracker.Stored(s.addEvent(n), n, true)
			s.readWAL(100*n + 8)
		}
	case "send":
		s.addEvent(s.parseNumber(argument))
	case "other-message":
		r.tracker.Pass(s.parseNumber(argument))
	case "read":
		s.readWAL(s.parseNumber(argument))
	case "replay":
		r.batch = record.TableBatch{Source: record.Replay, Run: "run", IDs: make([]string, s.parseNumber(argument))}
	case "mark":
		s.readWAL(s.parseNumber(argument))
		r.catchUpTo.Store(s.parseNumber(argument))
		r.hurry()
	case "hurry":
		r.hurry()
	case "forget-foreign-at":
		r.foreignUntil.Store(s.parseNumber(argument))
	default:
		return false
	}
	return true
}

func (s *story) addEvent(n uint64) (index uint64) {
	id := event.MessageID(fmt.Sprint("e", n), s.rounds.batch.Run)
	index, err := s.rounds.tracker.Add(s.t.Context(), event.Position{Commit: pglogrepl.LSN(100 * n), Ordinal: 1}, uint32(n), []byte(id))
	if err != nil {
		s.t.Fatal(err)
	}
	return index
}

func (s *story) readWAL(end uint64) {
	s.rounds.tracker.Cover(pglogrepl.LSN(end))
	s.database.state.WALEnd = max(s.database.state.WALEnd, pglogrepl.LSN(end))
}

func (s *story) changeDatabase(verb, argument string) (isKnown bool) {
	db := s.database
	switch verb {
	case "wal-end":
		db.state.WALEnd = pglogrepl.LSN(s.parseNumber(argument))
	case "standby":
		db.state.Standbys = pglogrepl.LSN(s.parseNumber(argument))
	case "snapshot":
		db.snapshot = argument
	case "publication":
		db.state.Publication = argument
	case "migrate":
		db.state.Publication = argument
		db.storedFingerprint = argument
	case "drop-table":
		db.schemaErr = errors.New("the table is missing")
	case "refuse":
		db.refusesNext = true
	case "stream":
		db.isStreamInDoubt = argument == "away"
	case "limit":
		db.limit = int(s.parseNumber(argument))
	case "nearby":
		db.nearby = int(s.parseNumber(argument))
	case "held":
		db.heldWAL = int64(s.parseNumber(argument))
	case "slow":
		db.comparisonTime = s.parseDuration(argument)
	default:
		return false
	}
	return true
}

var workNames = map[work]string{noWork: "nothing", fewOutcomes: "a few events", dueWork: "due work", awaitedWork: "awaited work"}

func (s *story) act(verb, argument string) (isKnown bool) {
	r := s.rounds
	db := s.database
	switch verb {
	case "sleep":
		time.Sleep(s.parseDuration(argument))
	case "round":
		db.print("round")
		r.pacing.begin(r.findWork(time.Now()), time.Now())
		hasMore, err := r.runRound(s.t.Context())
		r.pacing.last = time.Now()
		s.printResult(hasMore, "more at once", err)
	case "stop":
		db.print("last round")
		isFlushed, err := r.runLastRound(s.t.Context(), argument != "in-flight")
		s.printResult(isFlushed, "flushed", err)
	case "next":
		w := r.findWork(time.Now())
		db.print("next: %s in %s", workNames[w], max(0, time.Until(r.pacing.nextRound(w))))
	case "state":
		db.print("handled %d, has recorded: %t, invisible: %t", db.handled, r.shared.recorded.Load(), r.shared.outcomesInvisible.Load())
	default:
		return false
	}
	return true
}

func (s *story) printResult(isTrue bool, text string, err error) {
	if err != nil {
		s.database.print("error: %s", err)
	} else if isTrue {
		s.database.print("  %s", text)
	}
}
