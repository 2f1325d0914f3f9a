//go:build full

package pgserver

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func requireNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// configureApt gives apt additional settings during the test.
func configureApt(t *testing.T, settings string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "apt.conf")
	requireNoError(t, os.WriteFile(path, []byte(settings), 0o644))
	t.Setenv("APT_CONFIG", path)
}

// Apt is told that the host has only the C library, so the server must get all other libraries with it.
func TestServerFromPackageSources(t *testing.T) {
	work, err := os.MkdirTemp(tempRoot(), "it's a cache ")
	requireNoError(t, err)
	t.Cleanup(func() { os.RemoveAll(work) })
	requireNoError(t, os.Chmod(work, 0o755))
	libc, err := exec.CommandContext(t.Context(), "dpkg-query", "--status", "libc6").Output()
	requireNoError(t, err)
	libc = regexp.MustCompile(`(?m)^Depends:.*\n`).ReplaceAll(libc, nil)
	requireNoError(t, os.WriteFile(filepath.Join(work, "status"), libc, 0o644))
	hookTrace := filepath.Join(t.TempDir(), "hook")
	configureApt(t, fmt.Sprintf(`Dir::State::status "%s/status"; APT::Update::Pre-Invoke { "touch %s"; };`, work, hookTrace))

	target := filepath.Join(work, "target")
	prefix, err := unpackServer(t.Context(), work, target, 0, t.Logf)
	requireNoError(t, err)
	requireNoError(t, os.Rename(prefix, target))
	if llvm := globBelow(target, "root/usr/lib/*/libLLVM*"); len(llvm) > 0 {
		t.Errorf("LLVM was downloaded: %v", llvm)
	}
	if _, err := os.Stat(hookTrace); err == nil {
		t.Error("apt ran a hook of the host")
	}

	t.Setenv("POSTGRES_BIN", filepath.Join(target, "bin"))
	t.Setenv("POSTGRES_VERSION", "")
	cluster, err := Start(t.Context(), Options{})
	requireNoError(t, err)
	defer cluster.Close()
	out, err := exec.CommandContext(t.Context(), filepath.Join(cluster.Bin(), "psql"), "-XAt", cluster.URL("postgres"), "-c",
		`select slot_name, pg_jit_available(), pg_read_file('/proc/self/maps') ~ '/target/root/\S+/libxml2'
		from pg_create_logical_replication_slot('slot', 'pgoutput')`).CombinedOutput()
	if err != nil || string(out) != "slot|f|t\n" {
		t.Errorf("want a slot, no JIT, and a downloaded library in use; got %q, %v", out, err)
	}
}

func TestPackageSourcesWithoutServer(t *testing.T) {
	source := t.TempDir()
	requireNoError(t, os.WriteFile(source+"/sources.list", []byte("deb [trusted=yes] file:"+source+" ./\n"), 0o644))
	configureApt(t, fmt.Sprintf(`Dir::Etc::SourceList "%s/sources.list"; Dir::Etc::SourceParts "%s"; Dir::State::status "/dev/null";`, source, t.TempDir()))
	_, err := unpackServer(t.Context(), t.TempDir(), "", 0, t.Logf)
	if err == nil || !strings.Contains(err.Error(), "Failed to fetch") || strings.Contains(err.Error(), "\n") {
		t.Errorf("a source that fails: got %v, want apt's reason in one line", err)
	}

	requireNoError(t, os.WriteFile(source+"/Packages", []byte("Package: postgresql-14\nVersion: 14.9\nArchitecture: all\n"), 0o644))
	if _, err := unpackServer(t.Context(), t.TempDir(), "", 0, t.Logf); !errors.Is(err, errNotPackaged) {
		t.Errorf("a source with only an old server: got %v, want %v", err, errNotPackaged)
	}
}
