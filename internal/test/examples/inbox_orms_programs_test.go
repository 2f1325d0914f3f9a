package examples

// This file builds the recorder for each ORM.

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
)

// withORM returns the programs whose recorder uses an ORM.
func withORM(programs inboxPrograms, orm string, recorder ...string) inboxPrograms {
	programs.recorder = append([]string{"/usr/bin/env", "ORM=" + orm}, recorder...)
	return programs
}

func findExamples(t *testing.T) string {
	examples, err := filepath.Abs(folder)
	if err != nil {
		t.Fatal(err)
	}
	return examples
}

// compileORMsProject returns the folder with the JavaScript of examples/testdata/orms.
func compileORMsProject(t *testing.T) string {
	source := filepath.Join(folder, "testdata", "orms")
	project := filepath.Dir(nodeModules(t, source))
	s := &shop{TB: t}
	s.must(os.CopyFS(project, os.DirFS(source)))
	s.runShell(project, ". ./build.sh", "EXAMPLES="+findExamples(t))
	return filepath.Join(project, "dist")
}

// installPythonPackages returns a folder with packages from PyPI, for the interpreter of findPython. They are downloaded once.
func installPythonPackages(t *testing.T) string {
	python := filepath.Join(findPython(t), "python")
	packages := []string{"nats-py==2.17.0", "ruff==0.17.8", "mypy==2.5.0", "django-stubs==6.1.4"}
	path, err := cache.Folder(t.Context(), "pypi-"+strings.Join(packages, "-"), func(work, _ string) (string, error) {
		args := append([]string{"-m", "pip", "install", "--quiet", "--target", work}, packages...)
		return work, cache.Run(t.Logf, exec.CommandContext(t.Context(), python, args...))
	})
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func buildInboxInPython(t *testing.T, orm string) inboxPrograms {
	examples := findExamples(t)
	path := "PYTHONPATH=" + filepath.Join(examples, "python") + ":" + installPythonPackages(t)
	recorder := filepath.Join(examples, "testdata", "recorder", "recorder.py")
	return withORM(inboxPrograms{isSQLOnly: true}, orm, path, filepath.Join(findPython(t), "python"), "-B", recorder)
}

// copySpringExample returns a temporary copy of the project.
func copySpringExample(t *testing.T) string {
	testenv.Program(t, "mvn")
	project := t.TempDir()
	(&shop{TB: t}).runShell(project, `cp -R "$EXAMPLES/spring/pom.xml" "$EXAMPLES/spring/src" .`, "EXAMPLES="+findExamples(t))
	return project
}

// buildInboxInSpring returns the recorder, and the example itself as the program email.
func buildInboxInSpring(t *testing.T) inboxPrograms {
	project := copySpringExample(t)
	(&shop{TB: t}).runShell(project, `mvn --batch-mode --quiet package && mv target/shop-0.jar email.jar
		cp "$EXAMPLES/testdata/recorder/Recorder.java" src/main/java/shop
		mvn --batch-mode --quiet package -Dstart-class=shop.Recorder && mv target/shop-0.jar recorder.jar`, "EXAMPLES="+findExamples(t))
	run := func(jar string) []string { // these options shorten the start
		return []string{testenv.Program(t, "java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-jar", filepath.Join(project, jar)}
	}
	const afterSIGTERM = 143
	return inboxPrograms{email: run("email.jar"), recorder: run("recorder.jar"), isSQLOnly: true, stopCode: afterSIGTERM}
}
