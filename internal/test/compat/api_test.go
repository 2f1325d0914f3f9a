//go:build ci || full

package compat

import (
	"go/types"
	"maps"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"

	"outbox-relay/internal/test/testenv"
)

// firstStableSchema is that of the first release whose Go API is promised.
const firstStableSchema = 11

// The exported Go API outside internal/ has no incompatible change since any release that promised it.
func TestExportedAPIStays(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	current := loadExportedAPI(t, "../../..")
	for _, release := range testenv.ReleasesToBuild() {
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

// An internal package whose type is in an exported signature can never move, since apidiff compares paths.
func TestExportedAPINamesFewInternalPackages(t *testing.T) {
	testenv.CI(t)
	want := []string{"charset", "fault", "mapping", "problem", "rowversion", "streamview"}
	named := map[string]bool{}
	notePackage := func(p *types.Package) string {
		if strings.HasPrefix(p.Path(), "outbox-relay/") && strings.Contains(p.Path(), "/internal/") {
			named[strings.TrimPrefix(p.Path(), "outbox-relay/internal/")] = true
		}
		return ""
	}
	for _, p := range loadExportedAPI(t, "../../..").Packages {
		for _, name := range p.Scope().Names() {
			for _, exposed := range listExposedTypes(p.Scope().Lookup(name)) {
				_ = types.TypeString(exposed, notePackage) // it visits the package of each type that it prints
			}
		}
	}
	if got := slices.Sorted(maps.Keys(named)); !slices.Equal(got, want) {
		t.Errorf("exported signatures name the internal packages %v, want only %v", got, want)
	}
}

// listExposedTypes returns the type of an exported object, and those of an exported type's exported fields and methods.
func listExposedTypes(object types.Object) []types.Type {
	if !object.Exported() {
		return nil
	}
	exposed := []types.Type{types.Unalias(object.Type())}
	if _, isType := object.(*types.TypeName); !isType {
		return exposed
	}
	for method := range types.NewMethodSet(types.NewPointer(object.Type())).Methods() {
		exposed = append(exposed, listExposedTypes(method.Obj())...)
	}
	record, isStruct := object.Type().Underlying().(*types.Struct)
	if !isStruct {
		return append(exposed, object.Type().Underlying())
	}
	for field := range record.Fields() {
		exposed = append(exposed, listExposedTypes(field)...)
	}
	return exposed
}
