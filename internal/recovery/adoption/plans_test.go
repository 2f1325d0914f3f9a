package adoption

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
)

// TestPlans compares the planner's answers with those in testdata, as an operator reads them. A case is the command "adopt" with
// its flags, or "start", and then a line with words of stateEdits and factEdits. -rewrite writes the actual answers into the file.
func TestPlans(t *testing.T) {
	datadriven.RunTest(t, "testdata/plans.txt", func(t *testing.T, d *datadriven.TestData) string {
		f := parseFacts(t, strings.Fields(d.Input))
		if d.Cmd == "start" {
			return fmt.Sprint("refusal: ", CheckStart(f))
		}
		var names []string
		for _, arg := range d.CmdArgs {
			names = append(names, strings.TrimPrefix(arg.Key, "--"))
		}
		flags, err := parseFlags(names)
		if err != nil {
			return err.Error()
		}
		plan, err := Decide(f, Request{Flags: flags, Silence: DefaultSilence})
		if err != nil {
			return "refusal: " + err.Error()
		}
		return formatPlan(plan)
	})
}

// stateEdits change a healthy installation, whose checkpoint and stream are both at sequence 10.
var stateEdits = map[string]func(*state){
	"no-checkpoint":    func(s *state) { s.lacksCheckpoint = true },
	"new-cluster":      func(s *state) { s.isMoved = true },
	"old-owner":        func(s *state) { s.owner = oldCluster },
	"unknown-owner":    func(s *state) { s.owner = otherCluster },
	"no-owner":         func(s *state) { s.owner = "" },
	"no-slot":          func(s *state) { s.hasSlot = false },
	"slot-lost":        func(s *state) { s.slot = SlotReplaceable },
	"slot-missed-rows": func(s *state) { s.slot = SlotMissedRows },
	"slot-unusable":    func(s *state) { s.slot = SlotUnusable },
	"no-history":       func(s *state) { s.lacksHistory = true },
	"new-ids":          func(s *state) { s.hasNewIDs = true },
	"crashed":          func(s *state) { s.hasCrashed = true },
	"keep":             func(s *state) { s.keeps = true },
	"no-backfill":      func(s *state) { s.backfills = false },
	"no-create":        func(s *state) { s.mayCreate = false },
	"was-any":          func(s *state) { s.wasAny = true },
	"is-any":           func(s *state) { s.isAny = true },
	"renamed":          func(s *state) { s.isRenamed = true },
	"unproven":         func(s *state) { s.content = JudgeContent("", false) },
	"shorter":          func(s *state) { s.content = JudgeContent("a loss", false) },
	"still-in-slot":    func(s *state) { s.content = Refillable },
	"absent":           func(s *state) { s.content = Absent },
	"later-messages":   func(s *state) { s.hasLater = true },
	"consumed":         func(s *state) { s.hasGone = true },
	"our-origin":       func(s *state) { s.origin = OurOrigin },
	"foreign-origin":   func(s *state) { s.origin = ForeignOrigin },
}

// factEdits set the facts that the type state lacks.
var factEdits = map[string]func(*Facts){
	"set-back":       func(f *Facts) { f.Database.MayBeSetBack = true },
	"undone":         func(f *Facts) { f.Stream.Undone = 3 },
	"unchecked":      func(f *Facts) { f.Stream.Unchecked = 4 },
	"rows":           func(f *Facts) { f.Database.FollowsRows = true },
	"empty":          func(f *Facts) { f.Stream.Last = 0 },
	"in-use":         func(f *Facts) { f.Stream.InUse = errors.New("another outbox publishes") },
	"other-source":   func(f *Facts) { f.DoubtfulSource = "/acme/relay" },
	"consumer-ahead": func(f *Facts) { f.ConsumersAhead = []string{"a consumer is ahead"} },
}

func parseFacts(t *testing.T, words []string) Facts {
	s := state{owner: thisCluster, hasSlot: true, backfills: true, mayCreate: true}
	for _, word := range words {
		if edit := stateEdits[word]; edit != nil {
			edit(&s)
		} else if factEdits[word] == nil {
			t.Fatalf("unknown word %q", word)
		}
	}
	f := s.facts()
	f.Stream.Loss = "the stream has lost messages"
	for _, word := range words {
		if edit := factEdits[word]; edit != nil {
			edit(&f)
		}
	}
	return f
}

// formatPlan begins a step with "=" if it belongs to the plan's last transaction, and otherwise with "-".
func formatPlan(plan Plan) string {
	var lines []string
	for _, step := range plan.Steps {
		lines = append(lines, either(step.Action.IsFinal(), "= ", "- ")+step.What)
	}
	for _, warning := range plan.Warnings {
		lines = append(lines, "warning: "+warning)
	}
	return cmp.Or(strings.Join(lines, "\n"), "nothing to do")
}

// parseFlags returns the flags with these names, which have no leading dashes.
func parseFlags(names []string) (flags Flags, _ error) {
	for _, name := range names {
		i := slices.Index(flagNames, name)
		if i < 0 {
			return 0, fmt.Errorf("adopt has no flag --%s", name)
		}
		flags |= 1 << i
	}
	return flags, nil
}
