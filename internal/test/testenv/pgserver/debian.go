package pgserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/test/testenv/cache"
)

var errNotPackaged = errors.New("this system's package sources don't have it")

// fetchWithApt returns the bin folder of a server from the host's package sources, which it unpacks into the cache.
// If major is 0, it takes the newest supported version.
func fetchWithApt(ctx context.Context, host system, major int, logf logFunc) (string, error) {
	// Debian builds Postgres with this path, so a copy in the cache would not be read.
	if _, err := os.Stat("/usr/share/zoneinfo/UTC"); err != nil {
		return "", errors.New("a downloaded one needs the package tzdata")
	}
	// The server uses the host's libraries, so each release of the system has a folder of its own.
	name := strings.Join([]string{host.ids[0], host.version, runtime.GOARCH, "postgresql"}, "-")
	if major != 0 {
		name += "-" + strconv.Itoa(major)
	}
	dir, err := cache.Folder(ctx, name, func(work, target string) (string, error) {
		return unpackServer(ctx, work, target, major, logf)
	})
	return filepath.Join(dir, "bin"), err
}

// unpackServer fills a folder in work with the server, its clients, and the libraries that the host lacks.
// It returns that folder. The programs in its subfolder bin run once it has been moved to target.
func unpackServer(ctx context.Context, work, target string, major int, logf logFunc) (string, error) {
	apt, err := newPrivateApt(filepath.Join(work, "apt"))
	if err != nil {
		return "", err
	}
	version, err := findPackagedVersion(ctx, apt, major)
	if err != nil {
		return "", err
	}
	logf("downloading Postgres %s into %s, once", version, target)
	prefix := filepath.Join(work, "prefix")
	if err := os.MkdirAll(filepath.Join(prefix, "bin"), 0o755); err != nil {
		return "", err
	}
	root := filepath.Join(prefix, "root")
	dependencies, err := apt.unpack(ctx, root, "postgresql-"+version, "postgresql-client-"+version)
	if err != nil {
		return "", err
	}
	missing, err := apt.listMissing(ctx, slices.DeleteFunc(dependencies, isUnneeded))
	if err != nil {
		return "", err
	}
	if _, err := apt.unpack(ctx, root, missing...); err != nil {
		return "", err
	}
	// Without this module, Postgres turns JIT off, even in a database that sets jit = on. With it, queries would fail for lack of LLVM.
	if err := os.RemoveAll(filepath.Join(root, "usr/lib/postgresql", version, "lib/llvmjit.so")); err != nil {
		return "", err
	}
	return prefix, writeLaunchers(prefix, target)
}

// findPackagedVersion returns major if the package sources have it. If major is 0, it returns their newest supported version.
func findPackagedVersion(ctx context.Context, apt privateApt, major int) (string, error) {
	// Many hosts have a source that fails. That matters only if no other source has the server.
	updateErr := apt.update(ctx)
	names, err := apt.listPackages(ctx, "postgresql")
	if err != nil {
		return "", err
	}
	for version := cmp.Or(major, newestPackaged); version >= cmp.Or(major, oldest); version-- {
		if slices.Contains(names, "postgresql-"+strconv.Itoa(version)) {
			return strconv.Itoa(version), nil
		}
	}
	if updateErr != nil && !slices.Contains(names, "postgresql") {
		return "", updateErr
	}
	return "", errNotPackaged
}

// isUnneeded reports whether a temporary server runs without a dependency. It needs only libraries,
// and not LLVM, which is larger than all others together.
func isUnneeded(dependency string) bool {
	return !strings.HasPrefix(dependency, "lib") || strings.HasPrefix(dependency, "libllvm")
}

// writeLaunchers writes a script for each program of Postgres, which starts it with the downloaded libraries.
func writeLaunchers(prefix, target string) error {
	var libraries []string
	for _, folder := range slices.Concat(globBelow(prefix, "root/lib/*-linux-*"), globBelow(prefix, "root/usr/lib/*-linux-*")) {
		libraries = append(libraries, filepath.Join(target, folder))
	}
	for _, program := range globBelow(prefix, "root/usr/lib/postgresql/*/bin/*") {
		script := fmt.Sprintf("#!/bin/sh\nexport LD_LIBRARY_PATH=%s\nexec %s \"$@\"\n",
			quote.Shell(strings.Join(libraries, ":")), quote.Shell(filepath.Join(target, program)))
		if err := os.WriteFile(filepath.Join(prefix, "bin", filepath.Base(program)), []byte(script), 0o755); err != nil {
			return err
		}
	}
	return nil
}

// globBelow returns the paths that match pattern, relative to dir. The name of dir may have any characters.
func globBelow(dir, pattern string) []string {
	paths, _ := fs.Glob(os.DirFS(dir), pattern) // its only error is a bad pattern
	return paths
}
