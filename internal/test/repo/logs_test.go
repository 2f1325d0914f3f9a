package repo

import (
	"flag"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the generated parts of docs/commands.md and problems.md")

// levels are the methods of a logger.
var levels = []string{"Error", "Warn", "Info", "Debug"}

// causes are the methods of a repeat.Cause that log.
var causes = []string{"Fault", "Again", "Mention", "Over", "Lapse"}

// logLine is a call that logs.
type logLine struct {
	fields []string
	where  string
}

var foldersWithoutRelayLogs = []string{
	"demo", "examples", "inbox", "internal/base", "internal/cli/detect", "internal/cli/dev", "internal/problem", "internal/test", "internal/tools",
}

// logLines returns all calls of the relay that log.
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
	return append(lines, boardLine)
}

// readLog reads a call of a method of a *slog.Logger: that of a variable or field
// that is named log.
func readLog(t *testing.T, set *token.FileSet, call *ast.CallExpr) (line logLine, ok bool) {
	t.Helper()
	method, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return line, false
	}
	line = logLine{where: set.Position(call.Pos()).String()}
	if kind := raisedKind(t, call); kind != nil {
		line.fields = readFields(t, line.where, call.Args[2:])
		return line, !kind.LoggedElsewhere
	}
	isCause := slices.Contains(causes, method.Sel.Name) && len(call.Args) > 0
	isLog := slices.Contains(levels, method.Sel.Name) && isLogger(method.X)
	if !isCause && !isLog {
		return line, false
	}
	if _, ok := text(call.Args[0]); !ok || call.Ellipsis.IsValid() {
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

// docs/logs.md explains each field that the relay can log.
func TestLogsPage(t *testing.T) {
	const page = "docs/logs.md"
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
	explained := slices.Clone(always)
	for _, fields := range regexp.MustCompile("(?m)^- (`[a-z_`, ]+`):").FindAllStringSubmatch(readFile(t, page), -1) {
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
