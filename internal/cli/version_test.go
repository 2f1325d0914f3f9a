package cli

import (
	"runtime/debug"
	"testing"

	"outbox-relay/internal/base/version"
)

func TestOnlyAReleaseHasThePlainVersion(t *testing.T) {
	const hash = "0123abcd4567"
	checkout := func(moduleVersion, modified string) debug.BuildInfo {
		return debug.BuildInfo{Main: debug.Module{Version: moduleVersion},
			Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: hash}, {Key: "vcs.modified", Value: modified}}}
	}
	release := Build{version.Tag, hash}
	development := Build{version.Tag + "-dev+0123abcd", hash}
	for name, c := range map[string]struct {
		linked Build
		info   debug.BuildInfo
		want   Build
	}{
		"make release":           {linked: release, want: release},
		"an image without a tag": {linked: Build{Commit: hash}, want: development},
		"a clone at the tag":     {info: checkout(version.Tag, "false"), want: release},
		"a clone without tags":   {info: checkout("v0.0.0-20260102030405-"+hash, "false"), want: development},
		"a clone at another tag": {info: checkout("v0.9.9", "false"), want: development},
		"changes after the tag":  {info: checkout(version.Tag+"+dirty", "true"), want: Build{development.Version + ".dirty", hash + " with changes"}},
		"no repository":          {info: debug.BuildInfo{Main: debug.Module{Version: "(devel)"}}, want: Build{version.Tag + "-dev", "unknown"}},
	} {
		if got := c.linked.completeFrom(&c.info); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
