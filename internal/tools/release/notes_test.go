package main

import (
	"testing"

	"outbox-relay/internal/base/version"
)

func TestNotesAreTheVersionsSection(t *testing.T) {
	const older = "\n## 0.1\n\nOld.\n"
	changelog := "# Changelog\n\n## " + version.Number + "\n\n[a](docs/a.md#b) [c](#c)\n\n### More\n\n[d](https://example.org)\n" + older
	for repositoryURL, base := range map[string]string{"": "", "https://example.com/r": "https://example.com/r/blob/" + version.Tag + "/"} {
		want := "[a](" + base + "docs/a.md#b) [c](" + base + "CHANGELOG.md#c)\n\n### More\n\n[d](https://example.org)\n"
		if got, err := extractNotes(changelog, repositoryURL); got != want {
			t.Errorf("the notes are %q (%v), want %q", got, err, want)
		}
	}
	if notes, err := extractNotes(older, ""); err == nil {
		t.Errorf("a changelog without this version gives the notes %q", notes)
	}
}
