package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// boardCases is the table of situations, healthy ones among them. Every surface must agree with the fate of an event.
var boardCases = slices.Concat(recordedCases, liveCases)

// boardCase is one situation. It has either a cause, which starts servers, or edits of recorded facts.
type boardCase struct {
	// name is that of the first kind by default.
	name string
	// only is zero if the situation exists in both stream modes.
	only oneMode
	fate fate
	// kinds are the problems that the fault causes, which every surface must show. found are those that only the
	// commands can show, since the relay can't serve or has its own word for them.
	kinds, found kinds
	wait         waitResult
	cause        func(t stage) scene
	edits        edits
	// says is a regular expression for the first problem and its remedy.
	says string
}

func (c boardCase) listKinds() kinds { return slices.Concat(c.kinds, c.found) }

// oneMode is a stream mode, with the reason why a situation can't arise in the other.
type oneMode struct{ mode, why string }

var (
	comparesStream    = oneMode{"own", "any doesn't compare a stream with the checkpoint"}
	guardsStream      = oneMode{"own", "any expects other publishers"}
	createsStream     = oneMode{"own", "any has no variables for a stream's settings"}
	hasSeveralStreams = oneMode{"any", "own has one stream for all subjects, and refuses interest retention"}
)

// stage is the test of a situation in one stream mode.
type stage struct {
	*testing.T
	mode string
}

// runInEachMode runs the modes side by side, since they mostly wait.
func (c boardCase) runInEachMode(t *testing.T, run func(stage)) {
	var modes sync.WaitGroup
	defer modes.Wait()
	for _, mode := range []string{"own", "any"} {
		if c.only.mode != "" && c.only.mode != mode {
			t.Logf("not with %s: %s", mode, c.only.why)
			continue
		}
		modes.Go(func() { t.Run(mode, func(t *testing.T) { run(stage{t, mode}) }) })
	}
}

type kinds []*problem.Kind

// waitResult says how the command wait takes a fault.
type waitResult int

const (
	waitPasses  waitResult = iota
	waitFails              // with the text of the problem
	waitHolds              // and says why, until the fault is fixed
	waitRefuses            // to begin
)

// scene is a running system with a fault.
type scene struct {
	*bundle
	relay *testenv.Relay // nil: none runs
	// fix ends the fault, and gets the first kind's remedy as status prints it.
	fix func(remedy string)
}

func TestEveryKindHasACase(t *testing.T) {
	var covered kinds
	for _, c := range boardCases {
		covered = slices.Concat(covered, c.kinds, c.found)
	}
	for _, k := range problem.Kinds {
		if !slices.Contains(covered, k) {
			t.Errorf("no case of boardCases causes %s", k.Name)
		}
	}
}

func TestFaultsShowOnEverySurface(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "interrupted/own")
	testenv.OneVersion(t)
	t.Parallel()
	for _, c := range boardCases {
		if c.cause == nil {
			continue
		}
		if c.name == "" {
			c.name = c.listKinds()[0].Name
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.runInEachMode(t, c.judgeLive)
		})
	}
}

func (c boardCase) judgeLive(t stage) {
	s := c.cause(t)
	all := c.listKinds()
	if len(all) == 0 {
		s.requireHealthy()
		return
	}
	for _, k := range c.kinds {
		s.requireShownByRelay(k)
	}
	first := s.requireShownByStatus(all)[0]
	if !regexp.MustCompile(c.says).MatchString(first.What + ": " + first.Remedy) {
		t.Errorf("status has %+v, want %q", first, c.says)
	}
	s.requireShownByDoctor(all)
	if c.fate == startFails {
		requireEnd(t, s.start(), 1, first.What)
	}

	event := s.commitProbe()
	waiting := s.requireShownByWait(c.wait, first)
	s.requireFateInStatus(c.fate)
	s.requireFateInStatus(c.fate, "HTTP_ADDR=")
	if c.fate == published {
		testenv.Eventually(t, "the event in spite of the problem", func() bool { return event.isPassed() && event.isStored() })
	} else if event.isPassed() {
		t.Error("the relay has passed an event, although status says that it waits")
	}

	s.fix(first.Remedy)
	if waiting != nil {
		requireEnd(t, waiting, 0)
	}
	if c.wait == waitFails {
		s.runToEnd(0, "wait")
	}
	if c.fate != published {
		testenv.Eventually(t, "the event after the remedy", event.isStored)
	}
	s.requireOver(all)
}

// requireHealthy checks that an event is published, and that no surface has a problem.
func (s scene) requireHealthy() {
	s.Helper()
	testenv.Eventually(s, "the event", s.commitProbe().isStored)
	s.requireNothingWrong()
	guest{bundle: s.bundle}.expect(0, "Nothing is wrong.", "status", "HTTP_ADDR=")
	s.runToEnd(0, "doctor")
	if raised := regexp.MustCompile(`(?m)^outbox_relay_problems\{.*\} [1-9].*`).FindString(s.fetchBody("/metrics")); raised != "" {
		s.Errorf("the metrics have %s", raised)
	}
}

func (s scene) pageProblems() []ops.Problem {
	var page struct{ Problems []ops.Problem }
	s.must(json.Unmarshal([]byte(s.fetchBody("/api/status")), &page))
	return page.Problems
}

func (s scene) statusProblems() []ops.Problem {
	var status struct{ Problems []ops.Problem }
	s.runForJSON(0, &status, "status", "--json")
	return status.Problems
}

func indexOfKind(problems []ops.Problem, k *problem.Kind) int {
	return slices.IndexFunc(problems, func(p ops.Problem) bool { return p.Kind == k.Name && p.Effect == string(k.Effect) })
}

// requireShownByRelay checks the page, the log, the metric and the probe.
func (s scene) requireShownByRelay(k *problem.Kind) {
	s.Helper()
	testenv.Eventually(s, "the relay's address", func() bool { return s.readiness() != 0 })
	testenv.Eventually(s, k.Name+" on the page", func() bool { return indexOfKind(s.pageProblems(), k) >= 0 })
	s.relay.WaitLog(k.Message)
	testenv.Eventually(s, k.Name+" in the metrics and the probe", func() bool {
		return s.metric(fmt.Sprintf(`outbox_relay_problems{effect=%q,kind=%q}`, k.Effect, k.Name)) > 0 &&
			strings.Contains(s.fetchBody("/readyz?verbose"), " "+k.Name+": ")
	})
	testenv.Eventually(s, "readiness by the effects", func() bool {
		blocked := slices.ContainsFunc(s.pageProblems(), func(p ops.Problem) bool { return p.Effect == string(problem.BlocksAll) })
		return blocked == (s.readiness() == http.StatusServiceUnavailable)
	})
}

// readiness returns the status code of /readyz; 0 if nobody answers.
func (s scene) readiness() int {
	answer, err := http.Get("http://" + s.env["OUTBOX_HTTP_ADDR"] + "/readyz")
	if err != nil {
		return 0
	}
	defer answer.Body.Close()
	return answer.StatusCode
}

// requireShownByStatus returns a problem of each kind.
func (s scene) requireShownByStatus(all kinds) (listed []ops.Problem) {
	s.Helper()
	var problems []ops.Problem
	for _, k := range all {
		testenv.Eventually(s, k.Name+" in status", func() bool {
			if indexOfKind(problems, k) < 0 {
				problems = s.statusProblems()
			}
			return indexOfKind(problems, k) >= 0
		})
		p := problems[indexOfKind(problems, k)]
		listed = append(listed, p)
		if p.What == "" || p.Remedy == "" {
			s.Errorf("status has %+v", p)
		}
		requireRoleIsNamed(s, p.Remedy, p.SQL, p.Shell)
	}
	if text := s.runToEnd(0, "status"); strings.Contains(text, "Nothing is wrong") || !strings.Contains(text, "\n! ") ||
		all[0].StopsAllEvents() && !strings.HasPrefix(text, "BLOCKED ") {
		s.Errorf("status says:\n%s", text)
	}
	return listed
}

func (s scene) requireShownByDoctor(all kinds) {
	s.Helper()
	doctor := s.startCommand("doctor", "--json")
	code := doctor.Wait(2 * time.Minute)
	var diagnosis ops.Diagnosis
	s.must(json.NewDecoder(strings.NewReader(doctor.Logs())).Decode(&diagnosis))
	for _, c := range diagnosis.Checks {
		requireRoleIsNamed(s, c.Remedy, c.SQL, c.Shell)
	}
	for _, k := range all {
		name := cmp.Or(k.Check, k.Name)
		if !slices.ContainsFunc(diagnosis.Checks, func(c ops.Check) bool {
			isItsLine := c.Name == name || k == problem.StartRefused && c.State == "fault" // each check of the start has its own
			return isItsLine && (c.State == "warning" || c.State == "fault") || k == problem.NotChecked && c.State == "skipped"
		}) {
			s.Fatalf("doctor has no check %s that shows %s:\n%s", name, k.Name, s.runToEnd(code, "doctor"))
		}
		if k.Effect == problem.BlocksAll && k != problem.NoRelay && code != 1 || strings.Contains(doctor.Logs(), "run `outbox-relay doctor`") {
			s.Errorf("doctor exits with %d for %s, and says:\n%s", code, k.Name, doctor.Logs())
		}
		if isAboutConsumer := k == problem.ConsumerStuck || k == problem.ConsumerMissing; isAboutConsumer && code != 0 {
			s.Errorf("doctor exits with %d for %s", code, k.Name)
		}
	}
}

// requireShownByWait returns the command if it is still waiting.
func (s scene) requireShownByWait(want waitResult, p ops.Problem) *testenv.Relay {
	s.Helper()
	if k := problem.Named(p.Kind); k.EndsWait != (want == waitFails) {
		s.Fatalf("the case and the declaration of %s disagree about wait", k.Name)
	}
	switch want {
	case waitPasses:
		s.runToEnd(0, "wait")
	case waitFails:
		requireWords(s, s.runToEnd(1, "wait"), p.What)
	case waitRefuses:
		s.runToEnd(1, "wait")
	case waitHolds:
		waiting := s.startCommand("wait")
		waiting.WaitLog("waiting: ")
		return waiting
	}
	return nil
}

// requireOver waits until status has none of the kinds, and the relay is ready. It asks the page first, which takes no process.
func (s scene) requireOver(all kinds) {
	s.Helper()
	testenv.Eventually(s, "the end of the problems on the page", func() bool {
		if s.readiness() != http.StatusOK {
			return false
		}
		problems := s.pageProblems()
		return !slices.ContainsFunc(all, func(k *problem.Kind) bool { return indexOfKind(problems, k) >= 0 })
	})
	testenv.Eventually(s, "the end of the problems in status", func() bool {
		problems := s.statusProblems()
		return !slices.ContainsFunc(all, func(k *problem.Kind) bool { return indexOfKind(problems, k) >= 0 })
	})
}

// runStatement runs the statement at the end of a remedy.
func (b *bundle) runStatement(remedy string) {
	b.Helper()
	statement := regexp.MustCompile(`\b(DELETE FROM|ROLLBACK PREPARED|SELECT pg_terminate_backend|SELECT \S+_add_partitions).*`).FindString(remedy)
	if statement == "" {
		b.Fatalf("no statement in %s", remedy)
	}
	b.exec(statement)
}

// Text from a row doesn't make a line of the log, or a problem, as long as itself. The page hides it.
func TestLongTextIsCutInLogAndBoard(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupServed(t)
	r := b.streaming("LOG_FORMAT=text")
	b.exec(`create function refuse() returns trigger as $$ begin raise 'refused %', new.aggregate_id; end $$ language plpgsql;
		create trigger refuse before update on events for each row execute function refuse();
		insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', repeat('x', 100000), 'created', '{}')`)
	r.WaitLog(problem.MarksRefused.Message)
	page, err := json.Marshal(scene{bundle: b}.pageProblems())
	b.must(err)
	for surface, text := range map[string]string{"log": r.Logs(), "page": string(page), "wait": b.runToEnd(1, "wait"), "status": b.runToEnd(0, "status", "--json")} {
		if longest := len(regexp.MustCompile(`x{100,}`).FindString(text)); (longest == 0) != (surface == "page") || longest > 2000 {
			t.Errorf("%s has %d bytes of the value", surface, longest)
		}
	}
}

// Without its only table in the publication no relay runs, and wait doesn't wait for one.
func TestWaitFailsWithoutPublication(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	requireLeaves(t, b.streaming())
	b.exec(`alter publication outbox_relay drop table events`)
	b.insert(1)
	requireWords(t, b.runToEnd(1, "wait"), `not published: "public"."events"`, "outbox-relay migrate")
}
