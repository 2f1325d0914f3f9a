package repo

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// releasedLinks lists each link to the manual that a release prints, or has in its alert rules, dashboard or chart.
const releasedLinks = "internal/test/repo/testdata/released_links.txt"

// Released links must keep working. If you move a section, leave its old anchor, and a link to the new place.
func TestReleasedLinksStay(t *testing.T) {
	for link := range strings.FieldsSeq(readFile(t, releasedLinks)) {
		if fault := linkFault(t, "README.md", link); fault != "" {
			t.Errorf("a release links to %s: %s", link, fault)
		}
	}
}

var (
	linkToManual = regexp.MustCompile(`docs/[a-z-]+\.md(#[a-z0-9_-]+)?`)
	goComment    = regexp.MustCompile(`(?m)(^|\s)// .*$`)
)

func TestPrintedLinksAreListed(t *testing.T) {
	listed := strings.Fields(readFile(t, releasedLinks))
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !isShipped(path) {
			return err
		}
		for _, link := range linkToManual.FindAllString(goComment.ReplaceAllString(readFile(t, path), ""), -1) {
			if !slices.Contains(listed, link) {
				t.Errorf("%s has the link %s: add it to %s", path, link, releasedLinks)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// isShipped reports whether a file is source code of the programs, or part of the alert rules, the dashboard or the chart.
func isShipped(path string) bool {
	if strings.Contains(filepath.Base(path), "_test.") || strings.HasPrefix(path, "internal/test/") {
		return false
	}
	isDeployed := slices.ContainsFunc([]string{"deploy/prometheus/", "deploy/grafana/", "deploy/helm/"}, func(folder string) bool {
		return strings.HasPrefix(path, folder)
	})
	return isDeployed || filepath.Ext(path) == ".go"
}
