// Package site has the configuration of the documentation's site, whose pages are docs/*.md. Here it is built.
package site

import (
	"cmp"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

var (
	link = regexp.MustCompile(`(?:href|src)="/([^"#?]*)`)
	// linkToSection captures the target page and the anchor. The page is empty for a link within a page.
	linkToSection = regexp.MustCompile(`href="(?:\./([a-z-]+\.html))?#([^"]+)"`)
)

// The site has every page and a search index, and each link leads to a page, a section or a file.
func TestSite(t *testing.T) {
	testenv.Full(t)
	to := t.TempDir()
	build := exec.CommandContext(t.Context(), "make", "-C", "..", "docs", "SITE="+to)
	if said, err := build.CombinedOutput(); err != nil {
		t.Fatalf("make docs: %v\n%s", err, said)
	}
	built := os.DirFS(filepath.Join(to, ".vitepress", "dist"))
	there := func(path string) bool {
		for _, name := range []string{path, path + ".html", path + "index.html"} {
			if info, err := fs.Stat(built, strings.Trim(name, "/")); err == nil && !info.IsDir() {
				return true
			}
		}
		return false
	}
	pages, err := filepath.Glob("../docs/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("%d pages, %v", len(pages), err)
	}
	for _, page := range pages {
		name := strings.TrimSuffix(filepath.Base(page), ".md")
		if name == "README" {
			name = "index"
		}
		text, err := fs.ReadFile(built, "docs/"+name+".html")
		if err != nil {
			t.Error(err)
		}
		for _, to := range link.FindAllStringSubmatch(string(text), -1) {
			if !there(to[1]) {
				t.Errorf("%s links to /%s, which doesn't exist", name, to[1])
			}
		}
		for _, to := range linkToSection.FindAllStringSubmatch(string(text), -1) {
			target, _ := fs.ReadFile(built, "docs/"+cmp.Or(to[1], name+".html"))
			if !strings.Contains(string(target), `id="`+to[2]+`"`) {
				t.Errorf("%s links to %s#%s, which doesn't exist", name, to[1], to[2])
			}
		}
	}
	if index, err := fs.Glob(built, "assets/chunks/*localSearchIndex*"); err != nil || len(index) == 0 {
		t.Errorf("the search has no index: %v", err)
	}
}
