package repo

import (
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	linkToManual = regexp.MustCompile(`docs/[a-z-]+\.md(#[a-z0-9_-]+)?`)
	goComment    = regexp.MustCompile(`(?m)(^|\s)// .*$`)
)

func TestPrintedLinksExist(t *testing.T) {
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !isShipped(path) {
			return err
		}
		for _, link := range linkToManual.FindAllString(goComment.ReplaceAllString(readFile(t, path), ""), -1) {
			if fault := linkFault(t, "README.md", link); fault != "" {
				t.Errorf("%s links to %s: %s", path, link, fault)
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
