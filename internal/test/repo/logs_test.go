package repo

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the generated parts of docs/commands.md, logs.md and problems.md")

// levels are the methods that log, by how bad what they tell is.
var levels = []string{"Error", "Warn", "Info", "Debug"}

// causes are the methods of a repeat.Cause, and the levels at which they log.
var causes = map[string]string{"Fault": "Error", "Again": "Warn", "Mention": "Info", "Over": "Info", "Lapse": "Info"}

// logLine is a call that logs.
type logLine struct {
	level, message string
	fields         []string
	where          string
	isUnlisted     bool // it is about a problem, or ends a fault
}

func (l logLine) row() string {
	return strings.TrimSuffix(fmt.Sprintf("- %s (`%s`)", l.message, strings.Join(l.fields, "`, `")), " (``)")
}

var foldersWithoutRelayLogs = []string{
	"demo", "examples", "inbox", "internal/base", "internal/cli/detect", "internal/cli/dev", "internal/problem", "internal/test", "internal/tools",
}

// logLines are all calls of the relay that log, the worst first, then by message.
func logLines(t *testing.T) []logLine {
	t.Helper()
	var lines []logLine
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(foldersWithoutRelayLogs, path):
			return filepath.SkipDir // they are not the relay
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		set := token.NewFileSet()
		file, err := parser.ParseFile(set, path, nil, 0)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				if line, ok := readLog(t, set, call); ok {
					lines = append(lines, line)
				}
			}
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	lines = append(lines, boardLines(t)...)
	slices.SortFunc(lines, func(a, b logLine) int {
		if a.level != b.level {
			return slices.Index(levels, a.level) - slices.Index(levels, b.level)
		}
		return strings.Compare(a.row(), b.row())
	})
	return lines
}

// readLog reads a call of a method of a *slog.Logger: that of a variable or field
// that is named log.
func readLog(t *testing.T, set *token.FileSet, call *ast.CallExpr) (line logLine, ok bool) {
	t.Helper()
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return line, false
	}
	line = logLine{level: method.Sel.Name, where: set.Position(call.Pos()).String()}
	if kind := raisedKind(t, call); kind != nil {
		line = lineOf(kind, readFields(t, line.where, call.Args[2:]))
		return line, !kind.LoggedElsewhere
	}
	repeated := causes[method.Sel.Name]
	switch {
	case repeated != "" && len(call.Args) > 0:
		line.level = repeated
	case !slices.Contains(levels, method.Sel.Name) || !isLogger(method.X):
		return line, false
	}
	line.isUnlisted = method.Sel.Name == "Over" || method.Sel.Name == "Lapse"
	line.message, ok = text(call.Args[0])
	if !ok || call.Ellipsis.IsValid() {
		t.Fatalf("%s: a message is a literal", line.where)
	}
	line.fields = readFields(t, line.where, call.Args[1:])
	return line, true
}

func readFields(t *testing.T, where string, pairs []ast.Expr) (fields []string) {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		field, ok := text(pair[0])
		if !ok || len(pair) != 2 {
			t.Fatalf("%s: after a message come pairs of a literal field and its value", where)
		}
		fields = append(fields, field)
	}
	return fields
}

func isLogger(x ast.Expr) bool {
	switch x := x.(type) {
	case *ast.Ident:
		return x.Name == "log"
	case *ast.SelectorExpr:
		return strings.EqualFold(x.Sel.Name, "log")
	}
	return false
}

func text(x ast.Expr) (string, bool) {
	literal, ok := x.(*ast.BasicLit)
	if !ok || literal.Kind != token.STRING {
		return "", false
	}
	s, err := strconv.Unquote(literal.Value)
	return s, err == nil
}

// messagesTable lists the messages and their fields by level.
func messagesTable(lines []logLine) string {
	var table strings.Builder
	var merged []logLine
	for _, line := range lines {
		switch i := slices.IndexFunc(merged, func(m logLine) bool { return m.level == line.level && m.message == line.message }); {
		case line.isUnlisted:
		case i < 0:
			merged = append(merged, line)
		default:
			merged[i].fields = slices.Compact(slices.Sorted(slices.Values(slices.Concat(merged[i].fields, line.fields))))
		}
	}
	for i, line := range merged {
		if i == 0 || line.level != merged[i-1].level {
			fmt.Fprintf(&table, "\n### Level %s\n\n", strings.ToLower(line.level))
		}
		fmt.Fprintln(&table, line.row())
	}
	return table.String()
}

// docs/logs.md has each line that the relay can log, and each field. After a change:
// go test ./internal/test/repo -run TestLogsPage -update
func TestLogsPage(t *testing.T) {
	const page, begin = "docs/logs.md", "## Messages\n"
	lines := logLines(t)
	always := []string{"time", "level", "msg", "count", "duration"}
	used := slices.Clone(always)
	for _, line := range lines {
		for _, field := range line.fields {
			used = append(used, field)
			if !regexp.MustCompile(`^[a-z]+(_[a-z]+)*$`).MatchString(field) {
				t.Errorf("%s: field %q is not in snake_case", line.where, field)
			}
		}
	}
	about, messages, found := strings.Cut(readFile(t, page), begin)
	if !found {
		t.Fatalf("%s has no table of messages", page)
	}
	want := messagesTable(lines)
	if *update {
		if err := os.WriteFile(page, []byte(about+begin+want), 0o644); err != nil {
			t.Fatal(err)
		}
		messages = want
	}
	if messages != want {
		t.Errorf("%s does not have the lines that are logged (-update writes them):\n%s", page, want)
	}
	explained := slices.Clone(always)
	for _, fields := range regexp.MustCompile("(?m)^- (`[a-z_`, ]+`):").FindAllStringSubmatch(about, -1) {
		explained = append(explained, strings.Split(strings.Trim(fields[1], "`"), "`, `")...)
	}
	for _, field := range used {
		if !slices.Contains(explained, field) {
			t.Errorf("%s does not explain the field %s", page, field)
		}
	}
	for _, field := range explained {
		if !slices.Contains(used, field) {
			t.Errorf("%s explains the field %s, which no line has", page, field)
		}
	}
}
