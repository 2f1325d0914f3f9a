//go:build ci || full

package repo

import (
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"outbox-relay/internal/test/testenv"
)

// Consumers import the inbox's module, so code that compiles with the last release must still compile.
func TestInboxKeepsItsGoAPI(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	release := testenv.LastRelease()
	released := loadModuleAPI(t, filepath.Join(testenv.ReleaseSource(t, release.Commit), "inbox"))
	for _, change := range apidiff.ModuleChanges(released, loadModuleAPI(t, "inbox")).Changes {
		if !change.Compatible {
			t.Errorf("incompatible with %s: %s", release.Version, change.Message)
		}
	}
}

// loadModuleAPI returns the types of those packages of the module in dir that another module can import.
func loadModuleAPI(t *testing.T, dir string) *apidiff.Module {
	t.Helper()
	config := &packages.Config{Context: t.Context(), Dir: dir, Mode: packages.NeedName | packages.NeedTypes | packages.NeedModule}
	loaded, err := packages.Load(config, "./...")
	if err != nil {
		t.Fatal(err)
	}
	if packages.PrintErrors(loaded) > 0 || len(loaded) == 0 {
		t.Fatalf("the packages in %s don't load", dir)
	}
	var importable []*types.Package
	for _, p := range loaded {
		if p.Name != "main" && !slices.Contains(strings.Split(p.PkgPath, "/"), "internal") {
			importable = append(importable, p.Types)
		}
	}
	return &apidiff.Module{Path: loaded[0].Module.Path, Packages: importable}
}
