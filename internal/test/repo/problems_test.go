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

// lineOf returns the line that the board logs for a problem.
func lineOf(k *problem.Kind, fields []string) logLine {
	line := logLine{level: "Warn", message: k.Message, fields: fields, where: k.Name, isUnlisted: true}
	if k.Level != nil {
		name := k.Level.Level().String()
		line.level = name[:1] + strings.ToLower(name[1:])
	}
	if !slices.Contains(fields, "remedy") {
		line.fields = append(fields, "remedy")
	}
	return line
}

// boardLines returns the lines of the board that no call of Raise shows: those of a survey, and the ends of problems.
func boardLines(t *testing.T) (lines []logLine) {
	t.Helper()
	declaration := regexp.MustCompile(`Kind: problem\.(\w+), Scope: EachSurvey|Scope: EachSurvey, Kind: problem\.(\w+)`)
	for _, surveyed := range declaration.FindAllStringSubmatch(sources(t, "internal/ops/checks"), -1) {
		lines = append(lines, lineOf(kindOf(t, surveyed[1]+surveyed[2]), []string{"reason"}))
	}
	if lines == nil {
		t.Fatal("no kind is surveyed")
	}
	for _, k := range problem.Kinds {
		if k.Ended != "" {
			lines = append(lines, logLine{level: "Info", message: k.Ended, isUnlisted: true})
		}
	}
	return append(lines, lineOf(problem.NotChecked, []string{"reason"}))
}

// docs/problems.md has each kind with its message. The program prints the remedy with each problem. After a change:
// go test ./internal/test/repo -run TestProblemsPage -update
func TestProblemsPage(t *testing.T) {
	const (
		page  = "docs/problems.md"
		begin = "## Kinds\n"
	)
	var want strings.Builder
	var effect problem.Effect
	for _, k := range problem.Kinds {
		if k.Effect != effect {
			effect = k.Effect
			fmt.Fprintf(&want, "\n### %s\n\n", effect)
		}
		message := k.Message
		if k.EndsWait {
			message += " (`wait` fails)"
		}
		fmt.Fprintf(&want, "- `%s`: %s\n", k.Name, message)
	}
	about, kinds, _ := strings.Cut(readFile(t, page), begin)
	if *update {
		if err := os.WriteFile(page, []byte(about+begin+want.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if kinds != want.String() {
		t.Errorf("%s does not have the declared kinds (-update writes them):\n%s", page, &want)
	}
}
