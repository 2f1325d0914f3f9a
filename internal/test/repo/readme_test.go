package repo

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// The Go code in the guides is that of the examples, word for word.
func TestGuidesShowTheExamples(t *testing.T) {
	var examples strings.Builder
	for _, folder := range []string{"examples/consumer", "examples/gorm", "examples/orders/shop", "examples/integration", "internal/test/examples"} {
		examples.WriteString(sources(t, filepath.FromSlash(folder)))
	}
	for _, page := range []string{"docs/consuming.md", "docs/consumer-recipes.md"} {
		blocks := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(readFile(t, filepath.FromSlash(page)), -1)
		for _, block := range blocks {
			isWholeProgram := strings.HasPrefix(block[1], "package main") // TestInboxInstallsByTheManual runs it
			if !isWholeProgram && !strings.Contains(examples.String(), block[1]) {
				t.Errorf("%s shows what is not in the examples:\n%s", page, block[1])
			}
		}
	}
}

// A library that several modules import is of the same version in all. Dependabot leaves indirect requirements alone.
func TestExamplesUseTheSameVersions(t *testing.T) {
	required := regexp.MustCompile(`(?m)^\s(\S+) (v\S+)$`)
	versions := map[string]string{}
	for _, line := range required.FindAllStringSubmatch(readFile(t, "go.mod"), -1) {
		versions[line[1]] = line[2]
	}
	for _, file := range []string{"examples/go.mod", "inbox/go.mod"} {
		for _, line := range required.FindAllStringSubmatch(readFile(t, file), -1) {
			if want := versions[line[1]]; want != "" && want != line[2] {
				t.Errorf("%s has %s %s, go.mod %s", file, line[1], line[2], want)
			}
		}
	}
}

// sources are all Go files of a folder.
func sources(t *testing.T, folder string) string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(folder, "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("%s has no Go files: %v", folder, err)
	}
	var all strings.Builder
	for _, file := range files {
		all.WriteString(readFile(t, file))
	}
	return all.String()
}
