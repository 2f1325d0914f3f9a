package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"outbox-relay/internal/problem"
)

// Every warning and error that lacks a remedy of its own is the message of a problem, or has its entry in docs/errors.md.
// The page quotes a part of its text that is always the same: all of that part, or at least four words.
func TestErrorsAreExplained(t *testing.T) {
	page := readFile(t, "docs/errors.md")
	explained := strings.Join(strings.Fields(page), " ")
	for _, kind := range problem.Kinds {
		explained += "\n" + kind.Message
	}
	var excerpts []string
	for _, quoted := range codeSpan.FindAllString(page, -1) {
		for part := range strings.SplitSeq(quoted, "…") {
			if len(strings.Fields(strings.Trim(part, "`"))) >= 4 {
				excerpts = append(excerpts, strings.Trim(part, "` ,"))
			}
		}
	}
	said := utterances(t)
	for _, text := range slices.Sorted(maps.Keys(said)) {
		hasExcerpt := slices.ContainsFunc(excerpts, func(excerpt string) bool { return strings.Contains(text, excerpt) })
		if !hasExcerpt && !strings.Contains(explained, text) {
			t.Errorf("docs/errors.md does not explain %q (%s)", text, said[text])
		}
	}
}

// Every message that docs/errors.md explains is one of the program.
func TestErrorsExist(t *testing.T) {
	var program strings.Builder
	program.WriteString(readFile(t, filepath.Join("inbox", "inbox.sql")))
	for _, folder := range append(listPackages(t, "-deps", "."), "inbox") {
		program.WriteString(strings.ReplaceAll(sources(t, folder), `\"`, `"`))
	}
	for _, row := range regexp.MustCompile("(?m)^(?:\\| |- )(`.*?`)(?: \\||:|$)").FindAllStringSubmatch(readFile(t, filepath.Join("docs", "errors.md")), -1) {
		for _, message := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(row[1], -1) {
			for part := range strings.SplitSeq(message[1], "…") {
				if part = strings.Trim(part, " ,"); !strings.Contains(program.String(), part) {
					t.Errorf("docs/errors.md explains %q, and the program never says %q", message[1], part)
				}
			}
		}
	}
}

// folders are those of the relay. internal/config's faults name their variable, and what to write.
func folders(t *testing.T) []string {
	t.Helper()
	parts := slices.DeleteFunc(relayParts(t), func(folder string) bool { return folder == "internal/relay/rowread" })
	return append(parts, "inbox", "replication", "decoder", "sink", "sink/message", "checkpoint", "migrations", "internal/cli", "internal/ops",
		"internal/ops/checks", "internal/ops/facts", "internal/outbox", "internal/recovery", "internal/recovery/restore", "internal/relay")
}

// utterances finds the messages of the program, and where they are: what is given
// to errors.New, fmt.Errorf, fault.Error, the log's Warn and Error, and the like.
func utterances(t *testing.T) map[string]token.Position {
	t.Helper()
	said := map[string]token.Position{}
	for _, dir := range folders(t) {
		files, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				utterancesOf(t, file, said)
			}
		}
	}
	return said
}

func utterancesOf(t *testing.T, file string, said map[string]token.Position) {
	t.Helper()
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, file, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(parsed, func(node ast.Node) bool {
		// After a colon comes the cause, or what to do.
		if text, ok := constantText(uttered(node)); ok && (logs(node) && !hasRemedy(node) || !logs(node) && !strings.Contains(text, ": ")) {
			event, _, _ := strings.Cut(text, ": ")
			if part := lastingPart(event); part != "" {
				said[part] = set.Position(node.Pos())
			}
		}
		return true
	})
}

// uttered returns what a user reads of a call; nil: nothing. A fault.Error has its remedy with it.
func uttered(node ast.Node) ast.Expr {
	if call, ok := node.(*ast.CallExpr); ok && len(call.Args) > 0 && utters(call.Fun) {
		return sprintf(call.Args[0])
	}
	return nil
}

// logs reports whether a call writes to the log.
func logs(node ast.Node) bool {
	method, ok := node.(*ast.CallExpr).Fun.(*ast.SelectorExpr)
	return ok && slices.Contains(loud, method.Sel.Name)
}

// hasRemedy reports whether a call of the log has the field remedy.
func hasRemedy(node ast.Node) bool {
	return slices.ContainsFunc(node.(*ast.CallExpr).Args, func(arg ast.Expr) bool {
		field, _ := text(arg)
		return field == "remedy"
	})
}

// loud are the methods that log a warning or an error.
var loud = []string{"Warn", "Error", "Again", "Fault"}

// sprintf returns the format of a call of fmt.Sprintf, and else what it is given.
func sprintf(e ast.Expr) ast.Expr {
	if call, ok := e.(*ast.CallExpr); ok && len(call.Args) > 0 {
		if function, ok := call.Fun.(*ast.SelectorExpr); ok && function.Sel.Name == "Sprintf" {
			return call.Args[0]
		}
	}
	return e
}

// utters reports whether a function's first argument is what a user reads.
func utters(function ast.Expr) bool {
	switch function := function.(type) {
	case *ast.Ident:
		return slices.Contains([]string{"rejected", "fault", "noJetStream"}, function.Name)
	case *ast.SelectorExpr:
		name := function.Sel.Name
		if pkg, ok := function.X.(*ast.Ident); ok && (pkg.Name == "errors" && name == "New" || pkg.Name == "fmt" && name == "Errorf") {
			return true
		}
		return slices.Contains(append([]string{"publicationFault", "migrateFault"}, loud...), name)
	}
	return false
}

// constantText returns a string literal, or several that are added up.
func constantText(e ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		left, ok := constantText(e.X)
		if !ok {
			left = "%s"
		}
		right, ok2 := constantText(e.Y)
		if !ok2 {
			right = "%s"
		}
		return left + right, ok || ok2
	}
	return "", false
}

var formatVerb = regexp.MustCompile(`%(\[\d+\])?[-+#0-9.]*[a-zA-Z]`)

// lastingPart returns what of a message is always the same, enough to find it by. Empty: it only joins others.
func lastingPart(format string) string {
	longest := ""
	for _, part := range formatVerb.Split(strings.Join(strings.Fields(format), " "), -1) {
		part = strings.Trim(part, ":;.,()' ")
		if len(part) > len(longest) {
			longest = part
		}
	}
	if len(longest) < 7 {
		return ""
	}
	return longest
}
