package examples

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/cache"
)

// node compiles a TypeScript example, and returns the command that runs a file of it.
func (s *shop) node(example, file string, extraFiles ...string) *exec.Cmd {
	s.Helper()
	return exec.Command("node", filepath.Join(compileTypeScript(s, folder, example, extraFiles...), file+".js"))
}

// compileTypeScript checks the types of an example, and returns the folder with its JavaScript.
// extraFiles are compiled with the example. Their paths are relative to examples, which is the folder of this checkout or of a release.
func compileTypeScript(tb testing.TB, examples, example string, extraFiles ...string) string {
	tb.Helper()
	dir := tb.TempDir()
	files, err := filepath.Glob(filepath.Join(examples, example, "*.*")) // not the folders that a developer's npm and tsc made
	if err != nil {
		tb.Fatal(err)
	}
	for _, extra := range extraFiles {
		files = append(files, filepath.Join(examples, extra))
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			tb.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, filepath.Base(file)), text, 0o600); err != nil {
			tb.Fatal(err)
		}
	}
	checkTypes(tb, dir, nodeModules(tb, filepath.Join(examples, example)))
	return filepath.Join(dir, "dist")
}

// checkTypes runs tsc in a temporary copy of a project.
func checkTypes(tb testing.TB, dir, modules string) {
	tb.Helper()
	if err := os.Symlink(modules, filepath.Join(dir, "node_modules")); err != nil {
		tb.Fatal(err)
	}
	compile := exec.CommandContext(tb.Context(), filepath.Join(dir, "node_modules", ".bin", "tsc"))
	compile.Dir = dir
	if out, err := compile.CombinedOutput(); err != nil {
		tb.Fatalf("tsc: %v\n%s", err, out)
	}
}

// copyInboxPackage copies the files of the inbox's npm package, without those that a developer's npm has made.
func copyInboxPackage(tb testing.TB, from, to string) {
	tb.Helper()
	err := os.CopyFS(filepath.Join(to, "js"), os.DirFS(filepath.Join(from, "js")))
	for _, name := range []string{"package.json", "tsconfig.json", "inbox.sql"} {
		text, readErr := os.ReadFile(filepath.Join(from, name))
		err = errors.Join(err, readErr, os.WriteFile(filepath.Join(to, name), text, 0o600))
	}
	if err != nil {
		tb.Fatal(err)
	}
}

// inboxDependency is the line of a package.json that names the inbox of the checkout, which must not go into the cache.
var inboxDependency = regexp.MustCompile(`(?m)^ *"outbox-relay-inbox": "file:(.*)".*\n`)

// nodeModules returns a folder with the dependencies of a project, fetched by npm once.
func nodeModules(t testing.TB, project string) string {
	t.Helper()
	testenv.Program(t, "npm")
	manifest, err := os.ReadFile(filepath.Join(project, "package.json"))
	if err != nil {
		t.Fatal(err)
	}
	dependency := inboxDependency.FindSubmatch(manifest)
	manifest = inboxDependency.ReplaceAll(manifest, nil)
	name := fmt.Sprintf("node-example-%x", sha256.Sum256(manifest))[:32]
	modules, err := cache.Folder(t.Context(), name, func(work, _ string) (string, error) {
		return filepath.Join(work, "node_modules"), install(t.Context(), work, manifest, t.Logf)
	})
	if err != nil {
		t.Fatal(err)
	}
	// Modules are looked for in folders of that name.
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "node_modules"), os.DirFS(modules)); err != nil {
		t.Fatal(err)
	}
	if dependency != nil {
		copyInboxPackage(t, filepath.Join(project, string(dependency[1])), filepath.Join(dir, "node_modules", "outbox-relay-inbox"))
	}
	return filepath.Join(dir, "node_modules")
}

func install(ctx context.Context, dir string, manifest []byte, logf func(string, ...any)) error {
	if err := os.WriteFile(filepath.Join(dir, "package.json"), manifest, 0o600); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "npm", "install", "--no-audit", "--no-fund", "--ignore-scripts")
	cmd.Dir = dir
	return cache.Run(logf, cmd)
}
