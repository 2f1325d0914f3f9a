package compat

import (
	"go/types"
	"os"
	"path/filepath"
	"regexp"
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
	names = append(names, listNamesOfInboxInTypeScript(t)...)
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

// typeScriptName matches an exported declaration in a .d.ts file, or a member of the last one.
var typeScriptName = regexp.MustCompile(`(?m)^export \w+ (\w+)|^  (\w+)[?:(]`)

// listNamesOfInboxInTypeScript returns the exports of the npm package, and the members of its interfaces.
func listNamesOfInboxInTypeScript(t *testing.T) (names []string) {
	declarations, err := os.ReadFile("../../../inbox/js/types.d.ts")
	requireNoError(t, err)
	var exported string
	for _, match := range typeScriptName.FindAllStringSubmatch(string(declarations), -1) {
		if match[1] != "" {
			exported = "outbox-relay-inbox." + match[1]
		}
		names = append(names, strings.TrimSuffix(exported+"."+match[2], "."))
	}
	return names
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

// loadExportedAPI returns the types of the packages in a checkout that another module can import. The inbox is a module of its own,
// which releases before 1.2.0 lack.
func loadExportedAPI(t *testing.T, checkout string) *apidiff.Module {
	t.Helper()
	module := &apidiff.Module{Path: "outbox-relay", Packages: loadImportablePackages(t, checkout)}
	inbox := filepath.Join(checkout, "inbox")
	if _, err := os.Stat(inbox); err == nil {
		module.Packages = append(module.Packages, loadImportablePackages(t, inbox)...)
	}
	return module
}

func loadImportablePackages(t *testing.T, dir string) (all []*types.Package) {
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
	for _, p := range load(packages.NeedTypes, importable...) {
		all = append(all, p.Types)
	}
	return all
}
