//go:build full

package compat

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"outbox-relay/internal/testenv"
)

// The exported Go API outside internal/ has no incompatible change since the newest release.
func TestExportedAPIStays(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	commit := testenv.Releases[len(testenv.Releases)-1].Commit
	released, current := loadExportedAPI(t, testenv.ReleaseSource(t, commit)), loadExportedAPI(t, "../../..")
	for _, change := range apidiff.ModuleChanges(released, current).Changes {
		if !change.Compatible {
			t.Errorf("incompatible with %s: %s", commit, change.Message)
		}
	}
}

// loadExportedAPI returns the types of the packages in dir that another module can import.
func loadExportedAPI(t *testing.T, dir string) *apidiff.Module {
	t.Helper()
	load := func(mode packages.LoadMode, patterns ...string) []*packages.Package {
		loaded, err := packages.Load(&packages.Config{Context: t.Context(), Dir: dir, Mode: packages.NeedName | mode}, patterns...)
		requireNoError(t, err)
		if packages.PrintErrors(loaded) > 0 || len(loaded) == 0 {
			t.Fatalf("the packages in %s don't load", dir)
		}
		return loaded
	}
	var importable []string
	for _, p := range load(packages.NeedFiles, "./...") {
		if p.Name != "main" && len(p.GoFiles) > 0 && !slices.Contains(strings.Split(p.PkgPath, "/"), "internal") {
			importable = append(importable, p.PkgPath)
		}
	}
	module := &apidiff.Module{Path: "outbox-relay"}
	for _, p := range load(packages.NeedTypes, importable...) {
		module.Packages = append(module.Packages, p.Types)
	}
	return module
}
