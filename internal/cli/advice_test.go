package cli

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"outbox-relay/internal/base/invocation"

	"github.com/spf13/cobra"
)

// advice is a command line that a message or a page tells its reader to run.
type advice struct {
	where, line string
	isCodeSpan  bool
}

var (
	// advisedLine finds the program's name at the start of a code span or a line, or after a prompt, a variable or another command.
	advisedLine = regexp.MustCompile("(?m)(?:`|^[ \t]*|[$:;&|] |=\\S+ |\\$\\(|-- |\\./)outbox-relay ((?:[a-z]|--)[^`\n]*)")
	// shortLine finds a code span with a command's name and a flag, such as `verify --repair`.
	shortLine = regexp.MustCompile("`([a-z]+ (?:[A-Z]+ )?--[^`\n]*)`")
	shellWord = regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)
)

// spellOut returns the text of a sum of strings, with X for each part that isn't a literal.
func spellOut(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return regexp.MustCompile(`%(\[\d\])?[sdqv]`).ReplaceAllString(text, "X")
	case *ast.BinaryExpr:
		return spellOut(e.X) + spellOut(e.Y)
	}
	return "X"
}

// readTexts returns the strings of a Go file, or the text of another.
func readTexts(t *testing.T, path string) (texts []string) {
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if filepath.Ext(path) != ".go" {
		return []string{strings.ReplaceAll(string(content), "\\\n", " ")}
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, content, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n.(type) {
		case *ast.BasicLit, *ast.BinaryExpr:
			text := spellOut(n.(ast.Expr))
			texts = append(texts, text)
			return !strings.Contains(text, "outbox-relay ")
		}
		return true
	})
	return texts
}

func collectAdvice(t *testing.T, pattern *regexp.Regexp) (all []advice) {
	err := filepath.WalkDir("../..", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "test", "testdata", "tools", "node_modules"}, entry.Name()):
			return filepath.SkipDir
		case strings.HasSuffix(path, "_test.go"), !slices.Contains([]string{".go", ".md", ".sql", ".js"}, filepath.Ext(path)):
			return nil
		}
		for _, text := range readTexts(t, path) {
			for _, found := range pattern.FindAllStringSubmatch(text, -1) {
				all = append(all, advice{path, found[1], found[0][0] == '`'})
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// splitLine returns the arguments up to the end of the command, with a valid value for each placeholder of a time.
func splitLine(line string) (args []string) {
	values := map[string]string{"--from": "2026-01-01", "--to": "2026-01-02", "--wait": "1m"}
	for _, word := range shellWord.FindAllString(line, -1) {
		if strings.ContainsAny(word[:1], "#|&<>(") || strings.HasPrefix(word, "2>") {
			break
		}
		arg := strings.Trim(word, `'"[];)`)
		if len(args) > 0 && !strings.ContainsAny(arg, "0123456789") {
			arg = cmp.Or(values[args[len(args)-1]], arg)
		}
		args = append(args, arg)
		if strings.HasSuffix(word, ";") || strings.HasSuffix(word, ")") {
			break
		}
	}
	return args
}

// findUsageError runs a command line against servers that don't exist, so that it fails right after the checks of its arguments.
func findUsageError(t *testing.T, args []string) error {
	root := newRootCommand(Build{}, streams{strings.NewReader(""), io.Discard, io.Discard})
	root.PersistentPreRun = func(*cobra.Command, []string) { invocation.Remember(nil, nil) } // the advised env files don't exist
	for _, cmd := range root.Commands() {
		if slices.Contains([]string{"run", "dev", "doctor", "healthcheck"}, cmd.Name()) { // these go on without Postgres
			cmd.RunE = func(*cobra.Command, []string) error { return nil }
		}
	}
	t.Setenv("OUTBOX_POSTGRES_URL", "postgres:///app?host="+t.TempDir())
	root.RunE = func(*cobra.Command, []string) error { return nil }
	root.SetArgs(args)
	err := root.Execute()
	if err == nil || classifyError(err).code != exitUsage || strings.Contains(err.Error(), "is not the one that OUTBOX_SLOT names") {
		return nil
	}
	return err
}

func TestAdvisedCommandsAreAccepted(t *testing.T) {
	for _, wrong := range []string{"replay", "retry", "park", "verify --all", "status --colour", "repair"} {
		if findUsageError(t, splitLine(wrong)) == nil {
			t.Fatalf("the test accepts %q", wrong)
		}
	}
	all := collectAdvice(t, advisedLine)
	if len(all) < 200 {
		t.Fatalf("found only %d commands", len(all))
	}
	t.Chdir(t.TempDir())
	commands := listCommandNames(newRootCommand(Build{}, streams{}))
	for _, a := range all {
		first := strings.Fields(a.line)[0]
		if !a.isCodeSpan && !slices.Contains(commands, first) && !strings.HasPrefix(first, "--") { // such as the name of a connection
			continue
		}
		if err := findUsageError(t, splitLine(a.line)); err != nil {
			t.Errorf("%s advises %q: %v", a.where, a.line, err)
		}
	}
}

// Without the program's name, a text may mention a flag without its value.
func TestMentionedFlagsExist(t *testing.T) {
	root := newRootCommand(Build{}, streams{})
	for _, a := range collectAdvice(t, shortLine) {
		args := splitLine(a.line)
		cmd, err := findCommand(root, args[0])
		if err != nil { // it is another program
			continue
		}
		for _, arg := range args {
			spelling, _, _ := strings.Cut(arg, "=")
			if name, isFlag := strings.CutPrefix(spelling, "--"); isFlag && name != "" && name != "help" && cmd.Flag(name) == nil {
				t.Errorf("%s mentions %q, and %s has no flag %s", a.where, a.line, cmd.Name(), spelling)
			}
		}
	}
}
