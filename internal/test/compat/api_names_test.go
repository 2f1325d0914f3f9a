package compat

import (
	"go/types"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"

	"outbox-relay/internal/test/testenv"
)

// Each exported name outside internal/ must be kept for good, so none may appear by accident.
func TestExportedAPIDoesNotGrow(t *testing.T) {
	testenv.NotShort(t)
	const list = "testdata/api/names.txt"
	var names []string
	for _, p := range loadExportedAPI(t, "../../..").Packages {
		names = append(names, listExportedNames(p)...)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if *record {
		requireNoError(t, os.WriteFile(list, []byte(strings.Join(names, "\n")+"\n"), 0o644))
	}
	text, err := os.ReadFile(list)
	requireNoError(t, err)
	recorded := strings.Fields(string(text))
	for _, name := range names {
		if !slices.Contains(recorded, name) {
			t.Errorf("%s is new: unexport it, or move it below an internal folder. To promise it for good, run this test with -record", name)
		}
	}
	for _, name := range recorded {
		if !slices.Contains(names, name) {
			t.Errorf("%s is gone: restore it. If no release had it, run this test with -record", name)
		}
	}
}

// listExportedNames returns the package's path, its exported names, and the exported members of its types.
func listExportedNames(p *types.Package) []string {
	names := []string{p.Path()}
	for _, name := range p.Scope().Names() {
		object := p.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		qualified := p.Path() + "." + name
		names = append(names, qualified)
		if _, isType := object.(*types.TypeName); !isType {
			continue
		}
		for _, member := range listMembers(object.Type()) {
			// The members of an embedded type of another module grow with that module's releases.
			if member.Exported() && member.Pkg() != nil && strings.HasPrefix(member.Pkg().Path(), "outbox-relay/") {
				names = append(names, qualified+"."+member.Name())
			}
		}
	}
	return names
}

// listMembers returns the methods and fields of a type, including those of the types that it embeds.
func listMembers(of types.Type) []types.Object {
	if pointer, isPointer := of.(*types.Pointer); isPointer {
		of = pointer.Elem()
	}
	var members []types.Object
	for _, method := range typeutil.IntuitiveMethodSet(of, nil) {
		members = append(members, method.Obj())
	}
	if structure, isStruct := of.Underlying().(*types.Struct); isStruct {
		for field := range structure.Fields() {
			members = append(members, field)
			if field.Embedded() {
				members = append(members, listMembers(field.Type())...)
			}
		}
	}
	return members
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
