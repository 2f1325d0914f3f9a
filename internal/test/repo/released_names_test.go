//go:build ci || full

package repo

import (
	"go/types"
	"io/fs"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"

	"outbox-relay/internal/test/testenv"
)

// Users' programs rely on the names that the last release has documented.
func TestDocumentedNamesOfTheLastReleaseStay(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	release := testenv.LastRelease()
	source := testenv.ReleaseSource(t, release.Commit)
	readPage := func(name string) string { return readFile(t, filepath.Join(source, "docs", name)) }
	for kind, names := range map[string]struct{ released, current []string }{
		"variable":   {findNames(`(?m)^\| \x60(OUTBOX_\w+)`, readPage("configuration.md")), findNames(`(?m)^  (OUTBOX_\w+)`, readHelp(t, "variables"))},
		"flag":       {listFlags(readPage("commands.md")), listFlags(formatCommandsPage(t))},
		"metric":     {listDocumentedMetrics(readPage("metrics.md")), listDeclaredMetrics(t)},
		"JSON field": {listJSONFields(t, source), listJSONFields(t, ".")},
		"npm export": {listNPMExports(t, source), listNPMExports(t, ".")},
	} {
		if len(names.released) == 0 {
			t.Errorf("found no %s in %s", kind, release.Version)
		}
		for _, name := range names.released {
			if !slices.Contains(names.current, name) {
				t.Errorf("the %s %s of %s is gone", kind, name, release.Version)
			}
		}
	}
}

// findNames returns the first group of each match.
func findNames(pattern, text string) (names []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		names = append(names, match[1])
	}
	return names
}

// listFlags returns each command of docs/commands.md, alone and with each of its flags.
func listFlags(page string) (names []string) {
	for _, section := range strings.Split(page, "\n## ")[1:] {
		command, _, _ := strings.Cut(section, "\n")
		names = append(names, command)
		for _, flag := range findNames(`(?m)^- \x60(--[\w-]+)`, section) {
			names = append(names, command+" "+flag)
		}
	}
	return names
}

// listDocumentedMetrics returns the names in the first column of the page's tables.
func listDocumentedMetrics(page string) []string {
	firstColumn := findNames(`(?m)^\| (\x60.*?) \|`, page)
	return findNames(`\x60(\w+)\x60`, strings.Join(firstColumn, " "))
}

// listDeclaredMetrics reads the code, since a relay exports many metrics only in certain states. A metric's name is followed by its help.
func listDeclaredMetrics(t *testing.T) (names []string) {
	err := filepath.WalkDir("internal", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
			return err
		}
		if code := readFile(t, path); strings.Contains(code, "prometheus/client_golang") {
			names = append(names, findNames(`"(?:outbox_relay_)?(\w+)",\s+(?:Help: +)?"[A-Z0-9]`, code)...)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// jsonDocuments has the Go type of each JSON document. All fields of a command's output are promised, but of the HTTP API only
// those that the manual names.
var jsonDocuments = []struct {
	name, pkg, goType string
	only              []string
}{
	{name: "status", pkg: "./internal/ops", goType: "Status"},
	{name: "doctor", pkg: "./internal/ops", goType: "Diagnosis"},
	{name: "verify", pkg: "./internal/ops/verify", goType: "Report"},
	{name: "show", pkg: "./internal/ops/locate", goType: "Result"},
	{name: "dev", pkg: "./internal/cli/dev", goType: "line"},
	{name: "/api/status", pkg: "./internal/ops", goType: "pageStatus", only: []string{".holder_problems"}},
	{name: "/api/retry", pkg: "./internal/ops", goType: "retryRequest"},
}

// listJSONFields returns the path of each promised field in the source below root, such as status.slot.name.
func listJSONFields(t *testing.T, root string) (names []string) {
	// With NeedSyntax, the types include those that aren't exported.
	config := &packages.Config{Context: t.Context(), Dir: root, Mode: packages.NeedTypes | packages.NeedSyntax}
	for _, document := range jsonDocuments {
		loaded, err := packages.Load(config, document.pkg)
		if err != nil || packages.PrintErrors(loaded) > 0 {
			t.Fatalf("%s in %s doesn't load: %v", document.pkg, root, err)
		}
		declared := loaded[0].Types.Scope().Lookup(document.goType)
		if declared == nil {
			t.Fatalf("%s in %s has no type %s", document.pkg, root, document.goType)
		}
		for _, path := range listFieldPaths(declared.Type()) {
			if document.only == nil || slices.Contains(document.only, path) {
				names = append(names, document.name+path)
			}
		}
	}
	return names
}

// listFieldPaths returns the paths of the fields that have a name in JSON, also behind pointers and in lists.
func listFieldPaths(of types.Type) (paths []string) {
	switch of := of.Underlying().(type) {
	case interface{ Elem() types.Type }:
		return listFieldPaths(of.Elem())
	case *types.Struct:
		for i := range of.NumFields() {
			name, _, _ := strings.Cut(reflect.StructTag(of.Tag(i)).Get("json"), ",")
			switch field := of.Field(i); {
			case name == "" && field.Embedded():
				paths = append(paths, listFieldPaths(field.Type())...)
			case name != "" && name != "-":
				paths = append(paths, "."+name)
				for _, inner := range listFieldPaths(field.Type()) {
					paths = append(paths, "."+name+inner)
				}
			}
		}
	}
	return paths
}

// listNPMExports returns the entry points, values and types of the inbox's package below root.
func listNPMExports(t *testing.T, root string) (names []string) {
	for file, pattern := range map[string]string{
		"package.json":  `(?m)^ +"(\.[^"]*)":`,
		"js/index.js":   `(?m)^exports\.(\w+)`,
		"js/types.d.ts": `(?m)^export \w+ (\w+)`,
	} {
		for _, name := range findNames(pattern, readFile(t, filepath.Join(root, "inbox", file))) {
			names = append(names, name+" in "+file)
		}
	}
	return names
}
