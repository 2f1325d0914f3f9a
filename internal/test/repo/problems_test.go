package repo

import (
	"fmt"
	"go/ast"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/problem"
)

// kindOf returns the kind that a variable of package problem declares.
func kindOf(t *testing.T, variable string) *problem.Kind {
	t.Helper()
	name := regexp.MustCompile(`\b` + variable + ` += declare\(Kind\{Name: "(\w+)"`).FindStringSubmatch(readFile(t, "internal/problem/kinds.go"))
	if name == nil {
		t.Fatalf("problem.%s is no kind", variable)
	}
	return problem.Named(name[1])
}

// raisedKind returns the kind of a call of Board.Raise, and nil for other calls.
func raisedKind(t *testing.T, call *ast.CallExpr) *problem.Kind {
	t.Helper()
	if call.Fun.(*ast.SelectorExpr).Sel.Name != "Raise" {
		return nil
	}
	return kindOf(t, call.Args[0].(*ast.SelectorExpr).Sel.Name)
}

// boardLine has the fields that the board adds to those of a call of Raise.
var boardLine = logLine{fields: []string{"reason", "remedy"}, where: "the board"}

// unclearKinds are the kinds whose names don't say what they mean, so the manual quotes their messages.
var unclearKinds = []string{
	"invisible", "unrecorded", "start_refused", "stream_mismatch", "not_advancing", "stream_gap", "rows_differ", "subject_unserved",
	"outbox_unread", "rows_gone", "standby_names", "guard_failed", "read_only", "other_marks", "table_unavailable", "consumer_unmatched",
}

// formatKinds lists the names of the kinds by effect, and then those at which the command wait fails.
func formatKinds() string {
	var effects []problem.Effect
	var endWait []string
	names := map[problem.Effect][]string{}
	messages := map[problem.Effect]string{}
	for _, k := range problem.Kinds {
		name := "`" + k.Name + "`"
		if !slices.Contains(effects, k.Effect) {
			effects = append(effects, k.Effect)
		}
		if slices.Contains(unclearKinds, k.Name) {
			messages[k.Effect] += fmt.Sprintf("- %s: %s\n", name, k.Message)
		} else {
			names[k.Effect] = append(names[k.Effect], name)
		}
		if k.EndsWait {
			endWait = append(endWait, name)
		}
	}
	var list strings.Builder
	fmt.Fprintf(&list, "\nThese are the values of `kind` in the metric and in `status --json`. `wait` fails at %s.\n", strings.Join(endWait, ", "))
	for _, effect := range effects {
		fmt.Fprintf(&list, "\n### %s\n\n%s\n", effect, strings.Join(names[effect], ", "))
		if messages[effect] != "" {
			fmt.Fprintf(&list, "\n%s", messages[effect])
		}
	}
	return list.String()
}

// docs/problems.md names each kind. The program prints the message and the remedy with each problem. After a change:
// go test ./internal/test/repo -run TestProblemsPage -update
func TestProblemsPage(t *testing.T) {
	const (
		page  = "docs/problems.md"
		begin = "## Kinds\n"
	)
	want := formatKinds()
	about, kinds, _ := strings.Cut(readFile(t, page), begin)
	if *update {
		if err := os.WriteFile(page, []byte(about+begin+want), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if kinds != want {
		t.Errorf("%s does not have the declared kinds (-update writes them):\n%s", page, want)
	}
}
