//go:build full

package compat

import (
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"

	"outbox-relay/internal/test/testenv"
)

// firstStableSchema is that of the first release whose Go API is promised.
const firstStableSchema = 11

// The exported Go API outside internal/ has no incompatible change since any release that promised it.
func TestExportedAPIStays(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	current := loadExportedAPI(t, "../../..")
	for _, release := range testenv.Releases {
		if release.Schema < firstStableSchema {
			continue
		}
		released := loadExportedAPI(t, testenv.ReleaseSource(t, release.Commit))
		for _, change := range apidiff.ModuleChanges(released, current).Changes {
			if !change.Compatible {
				t.Errorf("incompatible with %s: %s", release.Commit, change.Message)
			}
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
