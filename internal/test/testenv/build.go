package testenv

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

// program says how a binary is built.
type program struct {
	module string // its module's folder, relative to the project's root
	pkg    string // an import path, or relative to the module
	race   bool
	static bool
}

// RelayBinary builds the relay, once per run, and returns its path.
// If it has the race detector (see hasRaceDetector), it ends with code 66 on the first race.
func RelayBinary(tb testing.TB) string {
	tb.Helper()
	return program{pkg: ".", race: hasRaceDetector(tb)}.require(tb)
}

// StaticRelayBinary returns the path of a relay that needs no shared library.
func StaticRelayBinary(tb testing.TB) string {
	tb.Helper()
	return program{pkg: ".", static: true}.require(tb)
}

// Binary is the path of package pkg's program; pkg is an import path, or relative
// to the module's root. An absolute path is that of a program which is built already.
func Binary(tb testing.TB, pkg string) string {
	tb.Helper()
	if filepath.IsAbs(pkg) {
		return pkg
	}
	return program{pkg: pkg}.require(tb)
}

// MutantBinary builds a relay in which a text of one file is replaced, and returns its path.
func MutantBinary(tb testing.TB, file, text, replacement string) string {
	tb.Helper()
	root, err := moduleRoot()
	source, unread := os.ReadFile(filepath.Join(root, file))
	if err := errors.Join(err, unread); err != nil || strings.Count(string(source), text) != 1 {
		tb.Fatalf("%s doesn't have %q once: %v", file, text, err)
	}
	dir := tb.TempDir()
	mutant, overlay, binary := filepath.Join(dir, "mutant.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "outbox-relay")
	err = errors.Join(os.WriteFile(mutant, []byte(strings.Replace(string(source), text, replacement, 1)), 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, file, mutant), 0o600))
	if err == nil {
		_, err = machine.RunGo(tb.Context(), root, []string{"GOWORK=off"}, "build", "-buildvcs=false", "-overlay", overlay, "-o", binary, ".")
	}
	if err != nil {
		tb.Fatalf("build a mutant of %s: %v", file, err)
	}
	return binary
}

// ExampleBinary is the path of the program in a folder of examples.
func ExampleBinary(tb testing.TB, folder string) string {
	tb.Helper()
	return program{module: "examples", pkg: "./" + folder}.require(tb)
}

// require returns the path of the program, which is built once per run.
func (p program) require(tb testing.TB) string {
	tb.Helper()
	NotShort(tb)
	name := "outbox-relay-" + url.PathEscape(p.module+p.pkg)
	key := fmt.Sprintf("%+v %q", p, []string{os.Getenv("GOFLAGS"), os.Getenv("CGO_ENABLED")})
	path, err := createOncePerRun(name, key, p.build)
	if err != nil {
		tb.Fatalf("build %s: %v", p.pkg, err)
	}
	return path
}

func (p program) build(output string) error {
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	// Other flags come from the environment, so that the build finds the packages that were compiled for the test.
	args := []string{"build", "-buildvcs=false", "-o", output}
	env := []string{"GOWORK=off"}
	if p.race {
		args = append(args, "-race")
		env = append(env, "CGO_ENABLED=1")
	}
	if p.static {
		env = append(env, "CGO_ENABLED=0")
	}
	_, err = machine.RunGo(context.Background(), filepath.Join(root, p.module), env, append(args, p.pkg)...)
	return err
}

// moduleRoot is the folder of go.mod: tests run in their package's folder.
func moduleRoot() (string, error) {
	mod, err := machine.RunGo(context.Background(), "", nil, "env", "GOMOD")
	if err == nil && (mod == "" || mod == os.DevNull) {
		err = errors.New("the test does not run inside the module")
	}
	return filepath.Dir(mod), err
}
