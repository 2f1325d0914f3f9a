package examples

import (
	"os"
	"path/filepath"
	"testing"

	"outbox-relay/internal/test/testenv"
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

func TestTypesAndLintOfExamplesInPython(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	packages := installPythonPackages(t)
	(&shop{TB: t}).runShell(filepath.Join(folder, "python"), `ruff check --no-cache --config pyproject.toml . ../testdata/recorder
		python -m mypy --cache-dir /dev/null . ../sqlalchemy`,
		"PYTHONPATH="+packages, "PATH="+findPython(t)+":"+filepath.Join(packages, "bin")+":"+os.Getenv("PATH"))
}

// The compiler has all its warnings turned on, as errors.
func TestTypesAndLintOfExamplesInJava(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	(&shop{TB: t}).runShell(copySpringExample(t), `cp "$EXAMPLES/testdata/recorder/Recorder.java" src/main/java/shop
		mvn --batch-mode --quiet compile`, "EXAMPLES="+findExamples(t))
}
