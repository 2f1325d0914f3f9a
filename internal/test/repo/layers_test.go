package repo

import (
	"go/ast"
	"go/build"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

// layers lists the program's folders. A package imports only from its own folder and from earlier ones, so no two folders import each other.
var layers = []string{
	"internal/base", "internal/fault", "internal/postgres", "internal/event",
	"migrations", "replication", "decoder", "sink", "internal/outbox", "internal/problem", "checkpoint",
	"internal/recovery", "internal/inspect", "internal/relay", "internal/config", "internal/ops", "internal/cli",
}

// privateFolders has the folders whose subfolders are private. Only the listed imports may come from outside.
var privateFolders = map[string][]string{
	"internal/relay": {
		"internal/cli imports endpoints", "internal/config imports endpoints", "internal/ops imports endpoints",
		"internal/ops imports rowread", "internal/ops imports startup",
	},
	"internal/ops": {"internal/cli imports readers"},
}

// findLayer returns the index of the layer that has the folder, or -1.
func findLayer(folder string) int {
	return slices.IndexFunc(layers, func(layer string) bool { return strings.HasPrefix(folder+"/", layer+"/") })
}

// listPackages returns the folders of our packages that `go list` finds with these arguments, except the root.
func listPackages(t *testing.T, args ...string) (folders []string) {
	t.Helper()
	listed, err := machine.RunGo(t.Context(), ".", nil, append([]string{"list"}, args...)...)
	if err != nil {
		t.Fatal(err)
	}
	for name := range strings.FieldsSeq(listed) {
		if folder, isOurs := strings.CutPrefix(name, "outbox-relay/"); isOurs {
			folders = append(folders, folder)
		}
	}
	return folders
}

func TestLayers(t *testing.T) {
	for _, folder := range listPackages(t, "-deps", ".") {
		own := findLayer(folder)
		if own < 0 {
			t.Errorf("%s is in no layer", folder)
			continue
		}
		for _, name := range importsOf(t, folder) {
			imported, isOurs := strings.CutPrefix(name, "outbox-relay/")
			other := findLayer(imported)
			if !isOurs || other < 0 || other == own {
				continue
			}
			if other > own {
				t.Errorf("%s imports %s, which is in a later layer", folder, imported)
			}
			allowed, hasPrivate := privateFolders[layers[other]]
			subfolder, isSubfolder := strings.CutPrefix(imported, layers[other]+"/")
			isPrivate := hasPrivate && isSubfolder && !slices.Contains(allowed, layers[own]+" imports "+subfolder)
			if isPrivate || imported == "sink/keyed" {
				t.Errorf("%s imports %s, which is private to %s", folder, imported, layers[other])
			}
		}
	}
}

func TestContributingShowsEveryLayer(t *testing.T) {
	tree := strings.Split(readFile(t, "CONTRIBUTING.md"), "```")[1]
	for _, layer := range layers {
		if line := "\n" + strings.Replace(layer, "internal/", "  ", 1) + "/ "; !strings.Contains(tree, line) {
			t.Errorf("the tree in CONTRIBUTING.md lacks %s", layer)
		}
	}
}

func TestEachPackageSaysItsJob(t *testing.T) {
	for _, folder := range listPackages(t, "-deps", ".") {
		source, err := build.ImportDir(folder, 0)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(source.Doc, "Package "+source.Name+" ") {
			t.Errorf("%s has no package comment", folder)
		}
	}
}

// Only the packages that docs/internals.md names have statements that change rows. Such a statement is in lower case,
// unlike one that is printed for people, and the table's name is put into it.
func TestOnlyOwnersWrite(t *testing.T) {
	owners := []string{"checkpoint", "internal/cli/dev", "internal/outbox/mapping", "checkpoint/provenance", "internal/relay/rowread",
		"checkpoint/skipped", "checkpoint/tableset", "migrations", "internal/outbox"}
	write := regexp.MustCompile("\\b(insert into|update|delete from|truncate) ([`\"{%]|\\S*outbox_relay_)")
	for _, folder := range listPackages(t, "-deps", ".") {
		var writes []string
		each(t, folder, func(at string, n ast.Node) {
			if text, ok := n.(*ast.BasicLit); ok && write.MatchString(text.Value) {
				writes = append(writes, at)
			}
		})
		switch isOwner := slices.Contains(owners, folder); {
		case isOwner && len(writes) == 0:
			t.Errorf("%s writes no table: take it off this list and that of docs/internals.md", folder)
		case !isOwner && len(writes) > 0:
			t.Errorf("%s owns no table, and writes one at %v: see docs/internals.md", folder, writes)
		}
	}
}
