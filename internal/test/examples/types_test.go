package examples

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
)

// findExampleFiles returns the files with a matching name in all examples. It fails if there is none.
func findExampleFiles(t *testing.T, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(folder, "*", pattern))
	if err != nil || len(files) == 0 {
		t.Fatalf("no example has a file %s: %v", pattern, err)
	}
	return files
}

func TestTypesOfExamplesInTypeScript(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, config := range findExampleFiles(t, "tsconfig.json") {
		example := filepath.Base(filepath.Dir(config))
		t.Run(example, func(t *testing.T) { compileTypeScript(t, folder, example) })
	}
}

func TestTypesOfInboxInTypeScript(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	dir := t.TempDir()
	copyInboxPackage(t, inboxFolder, dir)
	if err := os.CopyFS(filepath.Join(dir, "test"), os.DirFS(filepath.Join(inboxFolder, "test"))); err != nil {
		t.Fatal(err)
	}
	checkTypes(t, dir, nodeModules(t, inboxFolder))
}

func TestTypesOfExamplesInPython(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	prefix, err := cache.CondaPackages(t.Context(), t.Logf, "python=3.13", "sqlalchemy=2", "mypy=1")
	if err != nil {
		t.Fatal(err)
	}
	cacheFolder := t.TempDir()
	// Files of different examples can have the same name, which mypy refuses in one call.
	for _, file := range findExampleFiles(t, "*.py") {
		check := exec.CommandContext(t.Context(), filepath.Join(prefix, "bin", "python"), "-m", "mypy", "--strict", "--cache-dir", cacheFolder, file)
		if out, err := check.CombinedOutput(); err != nil {
			t.Errorf("mypy: %v\n%s", err, out)
		}
	}
}
