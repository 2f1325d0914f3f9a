package testenv

import (
	"context"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

var built builds

// builds has the binaries built by this test binary, each built once.
type builds struct {
	mu  sync.Mutex
	dir string // empty: none yet
}

// RelayBinary builds the relay, once per test binary, and returns its path. It
// is there until Main ends. With RELAY_RACE=1 in the environment it has the race
// detector, and ends with code 66 on the first race.
func RelayBinary(tb testing.TB) string {
	tb.Helper()
	return Binary(tb, relay)
}

const relay = "." // the relay's package

func raceDetector() bool { return os.Getenv("RELAY_RACE") == "1" }

// Binary is the path of package pkg's program; pkg is an import path, or relative
// to the module's root.
func Binary(tb testing.TB, pkg string) string {
	tb.Helper()
	NotShort(tb)
	path, err := built.get(pkg)
	if err != nil {
		tb.Fatalf("build %s: %v", pkg, err)
	}
	return path
}

func (b *builds) get(pkg string) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.dir == "" {
		dir, err := os.MkdirTemp("", "outbox-relay-build-")
		if err != nil {
			return "", err
		}
		b.dir = dir
	}
	path := filepath.Join(b.dir, "outbox-relay-"+url.PathEscape(pkg))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	return path, build(pkg, path)
}

func (b *builds) remove() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return os.RemoveAll(b.dir)
}

func build(pkg, output string) error {
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	args, cgo := []string{"build", "-o", output}, "0"
	if pkg == relay && raceDetector() {
		args, cgo = append(args, "-race"), "1"
	}
	_, err = machine.RunGo(context.Background(), root, []string{"CGO_ENABLED=" + cgo}, append(args, pkg)...)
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
