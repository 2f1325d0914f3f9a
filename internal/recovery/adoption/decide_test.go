package adoption

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/route"
)

const (
	thisCluster  = "2"
	oldCluster   = "1"
	otherCluster = "9"
	allFlags     = IDsKept<<1 - 1
)

// state is a model of both servers. The planner's facts are derived from it, and its actions change it.
type state struct {
	lacksCheckpoint, isMoved, isRenamed, wasAny, isAny bool
	hasCrashed, lacksHistory, hasNewIDs, isInterrupted bool
	keeps, backfills, mayCreate                        bool
	hasSlot, hasLater, hasGone                         bool
	isSlotOlder                                        bool
	slot                                               SlotState
	content                                            Content
	origin                                             Origin
	owner                                              string
}

func (s state) isPossible() bool {
	compares := !s.lacksCheckpoint && !s.wasAny && !s.isAny
	isUnmarked := s.keeps || !s.backfills
	switch {
	case s.lacksCheckpoint && (s.isMoved || s.wasAny || s.hasCrashed || s.lacksHistory || s.isInterrupted):
	case s.lacksCheckpoint && s.slot != either(s.hasSlot, SlotUnusable, SlotUsable):
	case !compares && (s.isRenamed || s.hasLater || s.hasNewIDs || s.origin != UnknownOrigin || s.content != Whole && s.content != Absent):
	case s.isAny && (s.owner != "" || s.content == Absent):
	case s.content == Absent && (s.owner != "" || s.hasLater || s.hasNewIDs || s.origin != UnknownOrigin):
	case s.content != Absent && !s.mayCreate:
	case s.content == Refillable && (s.isMoved || s.isRenamed || s.slot != SlotUsable || !s.hasSlot || s.lacksHistory):
	case s.hasGone && !s.hasLater, s.hasNewIDs && !s.isMoved:
	case s.isMoved && (s.slot != SlotUsable || s.lacksHistory):
	case s.slot == SlotReplaceable && isUnmarked, s.slot == SlotMissedRows && (!isUnmarked || !s.hasSlot):
	default:
		return true
	}
	return false
}

// checkStates runs a check on a sample of the possible states, and with -tags full on all of them.
func checkStates(t *testing.T, check func(*testing.T, []state)) {
	t.Parallel()
	// The stride is a prime, so that the sample has every value of each field.
	t.Run("a sample", func(t *testing.T) { check(t, listStates(23)) })
	t.Run("all", func(t *testing.T) {
		testenv.Full(t)
		check(t, listStates(1))
	})
}

// listStates steps through all combinations of a state's fields, and returns the possible ones.
func listStates(stride int) (possible []state) {
	for n := 0; ; n += stride {
		rest := n
		choose := func(choices int) int {
			chosen := rest % choices
			rest /= choices
			return chosen
		}
		var s state
		for _, field := range [...]*bool{&s.lacksCheckpoint, &s.isMoved, &s.isRenamed, &s.wasAny, &s.isAny, &s.hasCrashed, &s.lacksHistory,
			&s.hasNewIDs, &s.isInterrupted, &s.keeps, &s.backfills, &s.mayCreate, &s.hasSlot, &s.hasLater, &s.hasGone} {
			*field = choose(2) == 1
		}
		s.slot = SlotState(choose(int(SlotMisconfigured) + 1))
		s.content = Content(choose(int(Absent) + 1))
		s.origin = Origin(choose(int(ForeignOrigin) + 1))
		s.owner = []string{"", thisCluster, oldCluster, otherCluster}[choose(4)]
		if rest > 0 {
			return possible
		}
		if s.isPossible() {
			possible = append(possible, s)
			if s.slot == SlotMissedRows {
				s.isSlotOlder = true
				possible = append(possible, s)
			}
		}
	}
}

func either[T any](condition bool, yes, no T) T {
	if condition {
		return yes
	}
	return no
}

var errSlot, errMisconfigured = errors.New("the slot is unfit"), errors.New("MIGRATE")

func (s state) facts() Facts {
	f := Facts{IsInterrupted: s.isInterrupted,
		Move:     Move{Rows: s.isMoved, Stream: s.isRenamed, Owner: s.owner != "" && s.owner != thisCluster},
		Database: Database{SystemID: thisCluster, LacksHistory: s.lacksHistory, HasNewIDs: s.hasNewIDs, KeepsRows: s.keeps, Backfills: s.backfills},
		Slot: Slot{Name: "relay", Exists: s.hasSlot, State: s.slot, PredatesRestore: s.isSlotOlder,
			Fault: []error{nil, nil, errSlot, errSlot, errMisconfigured}[s.slot]},
		Stream: Stream{Name: either(s.isAny, route.AnyStream, "EVENTS"), Content: s.content, LastOrigin: s.origin, OwnerSystem: s.owner,
			OwnerSlot: either(s.owner == "", "", "relay"), HandOverCommand: "HAND-OVER", CreateCommand: either(s.mayCreate, "", "CREATE"),
			Last: either(s.hasLater, 20, []uint64{10, 10, 5, 5, 0}[s.content]), Undone: either(s.hasLater, 10, 0), FirstGone: either[uint64](s.hasGone, 11, 0)}}
	if !s.lacksCheckpoint {
		f.Checkpoint = &record.Checkpoint{Phase: record.Streaming, SystemID: either(s.isMoved, oldCluster, thisCluster), Sequence: 10,
			Bound: either(s.hasCrashed, 1, 0), Stream: either(s.wasAny, route.AnyStream, either(s.isRenamed, "OLD", "EVENTS"))}
	}
	return f
}

func (s state) canStart() bool {
	hasStream := s.content < Damaged || s.lacksCheckpoint || s.wasAny
	hasSlot := s.slot == SlotUsable || s.slot == SlotReplaceable && (!s.hasGone || !s.hasCrashed)
	return hasStream && hasSlot && !s.isMoved && !s.isRenamed && !s.lacksHistory && (s.owner == "" || s.owner == thisCluster)
}

func (s state) apply(steps []Step) state {
	for _, step := range steps {
		is := func(actions ...Action) bool { return slices.Contains(actions, step.Action) }
		if is(TakeStream, CreateStream, ContinueStream) {
			s.owner = thisCluster
			s.content = min(s.content, Damaged)
		}
		if is(MarkRows, RecordLoss, ContinueAtEnd, OrderBackfill, BeginAtSlot, RenewCheckpoint) {
			s.hasLater = false
			s.hasGone = false
		}
		if is(RecordLoss, ContinueAtEnd) {
			s.content = Unproven
			s.hasCrashed = false
		}
		if is(DropSlot, CreateSlot) {
			s.hasSlot = is(CreateSlot)
			s.slot = either(s.isMoved || s.lacksCheckpoint && !s.hasSlot, SlotUsable, SlotUnusable)
		}
		if is(OrderBackfill, BeginAtSlot, RenewCheckpoint, SkipMissedRows) {
			s.slot = SlotUsable
		}
		if is(OrderBackfill, BeginAtSlot, RenewCheckpoint) {
			s.isMoved = false
			s.hasNewIDs = false
			s.lacksHistory = false
			s.lacksCheckpoint = false
			s.wasAny = s.isAny
		}
		s.isInterrupted = s.isInterrupted || is(TakeStream, AwaitSilence)
		s.isRenamed = s.isRenamed && !is(RenameStream)
		s.lacksHistory = s.lacksHistory && !is(AcceptTimeline)
	}
	return s
}

// followAdvice does what an error says, and returns the flags of the next command.
func (s *state) followAdvice(t *testing.T, advice string, flags Flags) Flags {
	switch {
	case advice == errMisconfigured.Error():
		s.slot = SlotUsable
	case strings.HasSuffix(advice, "CREATE"):
		s.content = Damaged
	case strings.HasSuffix(advice, "HAND-OVER"):
		s.owner = thisCluster
	case strings.Contains(advice, "the last relay's variables"):
		s.isAny = s.wasAny
		s.owner = ""
		s.content = Whole
	case strings.HasPrefix(advice, "--stream-lost is not needed"):
		return flags &^ StreamLost
	}
	commands := strings.Split(advice, "`outbox-relay adopt")[1:]
	if len(commands) == 0 {
		return flags
	}
	command, _, _ := strings.Cut(commands[0], "`")
	flags, err := parseFlags(strings.Split(command, " --")[1:])
	if err != nil || len(commands) > 1 {
		t.Fatalf("the advice doesn't name one command: %s", advice)
	}
	return flags
}

// Whatever the operator tries first, the advice ends at a relay that starts, and never returns to an earlier attempt.
func TestNoDeadEnd(t *testing.T) { checkStates(t, followAllAdvice) }

func followAllAdvice(t *testing.T, states []state) {
	type attempt struct {
		state state
		flags Flags
	}
	longest := 0
	for _, first := range states {
		for _, flags := range []Flags{0, StreamLost, StreamEnd, SkipMissed, StartOver, allFlags} {
			var path []attempt
			for s := first; ; {
				if slices.Contains(path, attempt{s, flags}) {
					t.Fatalf("the advice runs in a circle: %+v", path)
				}
				path = append(path, attempt{s, flags})
				plan, err := Decide(s.facts(), Request{Flags: flags})
				if err == nil {
					s = s.apply(plan.Steps)
					err = CheckStart(s.facts())
					if s.canStart() != (err == nil) {
						t.Fatalf("%+v is judged as %v, after %+v", s, err, path)
					}
				}
				if s.canStart() {
					break
				}
				flags = s.followAdvice(t, err.Error(), flags)
			}
			longest = max(longest, len(path))
		}
	}
	t.Logf("%d states, at most %d commands", len(states), longest)
}

func TestEveryPlanKeepsTheRules(t *testing.T) { checkStates(t, checkAllPlans) }

func checkAllPlans(t *testing.T, states []state) {
	for _, s := range states {
		for flags := range either(s.hasNewIDs, allFlags+1, IDsKept) {
			if plan, err := Decide(s.facts(), Request{Flags: flags}); err == nil {
				if broken := findBrokenRule(s, flags, plan); broken != "" {
					t.Fatalf("%s %s: %+v\n%+v", flags.Command(), broken, s, plan.Steps)
				}
			}
		}
	}
}

func findBrokenRule(s state, flags Flags, plan Plan) string {
	end := s.apply(plan.Steps)
	takesByFlag := plan.Has(TakeStream) && flags&^IDsKept != 0
	isLost := s.content >= Refillable && !s.wasAny && !s.lacksCheckpoint
	isAccepted := func(flags Flags) bool {
		_, err := Decide(s.facts(), Request{Flags: flags})
		return err == nil
	}
	switch {
	case takesByFlag && (flags.HasAny(StartOver) || isAccepted(IDsKept)):
		return "takes a stream by a needless flag"
	case takesByFlag && (!s.isMoved || s.owner != oldCluster || isLost && s.origin == ForeignOrigin):
		return "takes a stream that may be another outbox's"
	case takesByFlag != plan.Has(CheckSilence):
		return "is wrong about the first silence"
	case !s.isInterrupted && plan.Has(AwaitSilence) != (!s.isAny && (plan.Has(TakeStream) || plan.Has(RenewCheckpoint))):
		return "is wrong about the second silence"
	case isLost && end.content < Refillable && !plan.Has(RecordLoss) && (!s.isRenamed || s.origin == OurOrigin):
		return "passes lost messages silently"
	case s.hasLater && !end.hasLater && !plan.Has(RecordUndone):
		return "passes undone events silently"
	case s.isMoved && s.keeps && (s.hasCrashed || s.hasLater) && len(plan.Steps) > 0 && !plan.Has(RecordMissed):
		return "passes kept rows silently"
	}
	for done, step := range plan.Steps {
		killed := s.apply(plan.Steps[:done])
		rest, err := Decide(killed.facts(), Request{Flags: flags})
		if err != nil || killed.apply(rest.Steps).canStart() != end.canStart() {
			return "can't finish after a kill before the step " + step.What
		}
		if step.Action.IsFinal() {
			break
		}
	}
	return ""
}

func TestAdviceOnIDs(t *testing.T) {
	for name, c := range map[string]struct {
		state   state
		highest string
	}{
		"all messages are read": {state{isMoved: true, hasLater: true}, "20"},
		"some are gone":         {state{hasLater: true, hasGone: true}, "20, HIGHEST_ID"},
		"any stream":            {state{isMoved: true, wasAny: true, isAny: true}, "20, HIGHEST_ID"},
	} {
		f := c.state.facts()
		f.Database.Counters = []Counter{{Table: "theirs"},
			{HasIntegerIDs: true, Sequence: Sequence{Name: `public."it's"`, Increment: 1, Max: 1000}, HighestID: 20}}
		if plan, _ := Decide(f, Request{}); len(plan.Warnings)+len(plan.Statements) > 0 {
			t.Errorf("%s: without a restore, the plan is %+v", name, plan)
		}
		f.Database.MayBeSetBack = true
		plan, err := Decide(f, Request{})
		want := `SELECT setval('public."it''s"', greatest(nextval('public."it''s"'), ` + c.highest + `));`
		if !slices.Equal(plan.Statements, []string{want}) || !strings.Contains(strings.Join(plan.Warnings, " "), "ids of table theirs") {
			t.Errorf("%s: %+v, %v", name, plan, err)
		}
	}
}
