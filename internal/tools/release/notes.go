package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"outbox-relay/internal/base/version"
)

// notesFile has the text for the release's page. It isn't attached to the release, so it has no checksum.
const notesFile = "NOTES.md"

// relativeTarget captures the target of a Markdown link that has no scheme.
var relativeTarget = regexp.MustCompile(`\]\(([^):\s]+)\)`)

// findRepositoryURL returns the repository's page in a workflow of GitHub, and an empty string elsewhere.
func findRepositoryURL() string {
	repository := os.Getenv("GITHUB_REPOSITORY")
	if repository == "" {
		return ""
	}
	return os.Getenv("GITHUB_SERVER_URL") + "/" + repository
}

func (r *release) writeNotes() error {
	changelog, err := os.ReadFile(filepath.Join(r.source, "CHANGELOG.md"))
	if err != nil {
		return err
	}
	notes, err := extractNotes(string(changelog), r.repositoryURL)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(r.out, notesFile), []byte(notes), 0o644)
}

// extractNotes returns this version's section of the changelog. With a repositoryURL, its links lead to the files of this version's tag.
func extractNotes(changelog, repositoryURL string) (string, error) {
	_, rest, hasSection := strings.Cut(changelog, "\n## "+version.Number+"\n")
	if !hasSection {
		return "", fmt.Errorf("CHANGELOG.md has no section for this version: add `## %s`", version.Number)
	}
	section, _, _ := strings.Cut(rest, "\n## ")
	notes := strings.ReplaceAll(strings.TrimSpace(section), "](#", "](CHANGELOG.md#") + "\n"
	if repositoryURL == "" {
		return notes, nil
	}
	return relativeTarget.ReplaceAllString(notes, "]("+repositoryURL+"/blob/"+version.Tag+"/$1)"), nil
}
