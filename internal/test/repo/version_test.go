package repo

import (
	"fmt"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/base/version"
	"outbox-relay/internal/test/testenv"
)

// mentionedVersion captures the version in the name of an image, an archive or a chart, in Helm's values, in Docker's build argument,
// and in a code span with a tag.
var mentionedVersion = regexp.MustCompile(`(?:outbox-relay[-:_ ]v?|tag: |VERSION=v|\x60v)(\d+\.\d+\.\d+(?:-rc\.\d+)?)`)

func TestOneVersionEverywhere(t *testing.T) {
	image := "outbox-relay:" + version.Number
	for file, want := range map[string]string{
		"deploy/helm/outbox-relay/Chart.yaml": fmt.Sprintf("\nversion: %s\nappVersion: %[1]q\n", version.Number),
		"deploy/kubernetes/deployment.yaml":   image,
		"deploy/kubernetes/migrate.yaml":      image,
		"deploy/kubernetes/sidecar.yaml":      image,
		"inbox/package.json":                  fmt.Sprintf("\n  \"version\": %q,\n", version.Number),
		"docs/docker.md":                      image,
	} {
		if !strings.Contains(readFile(t, file), want) {
			t.Errorf("%s lacks %q", file, want)
		}
	}
	if newest := regexp.MustCompile(`(?m)^## (\d.*)$`).FindStringSubmatch(readFile(t, "CHANGELOG.md")); newest[1] != version.Number {
		t.Errorf("the newest version in CHANGELOG.md is %s, but the version is %s", newest[1], version.Number)
	}
	for _, root := range []string{"README.md", "docker-compose.yml", "deploy", "docs"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !slices.Contains([]string{".md", ".yaml", ".yml"}, filepath.Ext(path)) {
				return err
			}
			for _, mention := range mentionedVersion.FindAllStringSubmatch(readFile(t, path), -1) {
				if mention[1] != version.Number {
					t.Errorf("%s has %q, but the version is %s", path, mention[0], version.Number)
				}
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
}

func TestChangelogHasEveryRelease(t *testing.T) {
	changelog := readFile(t, "CHANGELOG.md")
	for _, r := range testenv.Releases {
		for _, want := range []string{fmt.Sprintf("\n| %s | %s | %d", r.Version, r.Commit, r.Schema), "\n## " + r.Version + "\n"} {
			if !strings.Contains(changelog, want) {
				t.Errorf("CHANGELOG.md lacks %q", want)
			}
		}
	}
}
