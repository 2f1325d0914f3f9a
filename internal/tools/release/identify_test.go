package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/base/version"
	"outbox-relay/internal/test/testenv"
)

func TestVersionOfACheckout(t *testing.T) {
	testenv.Program(t, "git")
	for name, c := range map[string]struct {
		tags, requiredTag string
		hasChanges        bool
		newFileSuffix     string
		want, refusal     string
	}{
		"the tag":                     {tags: version.Tag, requiredTag: version.Tag, want: version.Tag},
		"no tag":                      {want: version.Tag + "-dev+HASH"},
		"a tag that is no version":    {tags: "verified", want: version.Tag + "-dev+HASH"},
		"changes":                     {tags: version.Tag, hasChanges: true, want: version.Tag + "-dev+HASH.dirty"},
		"an untracked source":         {tags: version.Tag, newFileSuffix: ".go", want: version.Tag + "-dev+HASH.dirty"},
		"another tag":                 {tags: "v9.8.7", refusal: "the tag is v9.8.7"},
		"a second tag":                {tags: version.Tag + " v9.8.7", refusal: "the tag is v9.8.7"},
		"a tag without v":             {tags: version.Number, refusal: "the tag is " + version.Number},
		"another required tag":        {tags: version.Tag, requiredTag: "v9.8.7", refusal: "the tag is v9.8.7"},
		"a missing required tag":      {requiredTag: version.Tag, refusal: "check out that tag"},
		"changes to the required tag": {tags: version.Tag, requiredTag: version.Tag, hasChanges: true, refusal: "with changes"},
	} {
		t.Run(name, func(t *testing.T) {
			r := release{source: t.TempDir(), requiredTag: c.requiredTag}
			git := func(args ...string) {
				if _, err := r.git(t.Context(), args...); err != nil {
					t.Fatal(err)
				}
			}
			git("init", "--quiet")
			git("-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--allow-empty", "--message=first")
			for tag := range strings.FieldsSeq(c.tags) {
				git("tag", tag)
			}
			if err := os.WriteFile(filepath.Join(r.source, "new"+c.newFileSuffix), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if c.hasChanges {
				git("add", "new")
			}
			err := r.identify(t.Context())
			if (err != nil) != (c.refusal != "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
				t.Fatalf("got the error %v, want %q", err, c.refusal)
			}
			if want := strings.Replace(c.want, "HASH", r.commit[:8], 1); r.version != want {
				t.Errorf("got %q, want %q", r.version, want)
			}
		})
	}
}

func TestDockerfileNamesAnExactGo(t *testing.T) {
	if toolchain, err := readToolchain("../../.."); !strings.HasPrefix(toolchain, "go1.") {
		t.Errorf("the toolchain is %q: %v", toolchain, err)
	}
}
