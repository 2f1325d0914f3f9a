package repo

import (
	"go/ast"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

// layers has the rank of each folder in the map of CONTRIBUTING.md, from 1 for the base.
type layers map[string]int

func readLayers(t *testing.T) layers {
	t.Helper()
	_, table, found := strings.Cut(readFile(t, "CONTRIBUTING.md"), "| layer | folders |")
	if !found {
		t.Fatal("CONTRIBUTING.md has no table of layers")
	}
	table, _, _ = strings.Cut(table, "\n\n")
	ranks := layers{}
	for i, row := range strings.Split(table, "\n")[2:] {
		for folder := range strings.SplitSeq(strings.Split(row, "|")[2], ",") {
			folder = strings.Trim(folder, " `")
			if _, err := os.Stat(folder); err != nil {
				t.Errorf("the map in CONTRIBUTING.md is out of date: %v", err)
			}
			ranks[folder] = i + 1
		}
	}
	return ranks
}

// rankOf returns the rank of a folder, or of its nearest parent in the map; 0: there is none.
func (l layers) rankOf(folder string) int {
	for folder != "." && l[folder] == 0 {
		folder = path.Dir(folder)
	}
	return l[folder]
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

// checkLayers requires that the map has every package, and that none imports from a later layer.
func checkLayers(t *testing.T) {
	ranks := readLayers(t)
	for _, folder := range listPackages(t, "./...") {
		if ranks.rankOf(folder) == 0 {
			t.Errorf("%s is in no layer of CONTRIBUTING.md", folder)
			continue
		}
		for _, name := range importsOf(t, folder) {
			if imported, isOurs := strings.CutPrefix(name, "outbox-relay/"); isOurs && ranks.rankOf(imported) > ranks.rankOf(folder) {
				t.Errorf("%s imports %s, which is in a later layer of CONTRIBUTING.md", folder, imported)
			}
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
