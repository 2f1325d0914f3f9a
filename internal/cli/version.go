package cli

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"

	"outbox-relay/internal/base/version"
)

func newVersionCommand(build Build, std streams) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "show version, commit and Go version",
		Example: "outbox-relay version",
		RunE: func(*cobra.Command, []string) error {
			return std.printResult(build.describe())
		},
	}
}

// Build identifies the binary. A field is empty unless the linker set it.
type Build struct{ Version, Commit string }

func (b Build) describe() string {
	return fmt.Sprintf("outbox-relay %s\ncommit %s\n%s %s/%s\n", b.Version, b.Commit, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// withDefaults fills the empty fields from Go's record of the checkout that it built.
func (b Build) withDefaults() Build {
	info, _ := debug.ReadBuildInfo()
	return b.completeFrom(cmp.Or(info, &debug.BuildInfo{}))
}

func (b Build) completeFrom(info *debug.BuildInfo) Build {
	commit := cmp.Or(b.Commit, describeCommit(info))
	name := version.Development(commit)
	// Go records the tag as the module's version only if the checkout is at that tag, and has no changes.
	if info.Main.Version == version.Tag {
		name = version.Tag
	}
	return Build{Version: cmp.Or(b.Version, name), Commit: cmp.Or(commit, "unknown")}
}

// describeCommit returns an empty string if Go has recorded no commit, as with `go run`.
func describeCommit(info *debug.BuildInfo) string {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	if settings["vcs.modified"] == "true" {
		return settings["vcs.revision"] + version.WithChanges
	}
	return settings["vcs.revision"]
}

// newBuildMetric returns the metric outbox_relay_build_info. Its value is always 1; the labels carry the
// versions, so that a query can join them to other metrics.
func newBuildMetric(build Build) prometheus.Collector {
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: "outbox_relay", Name: "build_info", Help: "Always 1; the labels have the version of the relay and of Go.",
		ConstLabels: prometheus.Labels{"version": build.Version, "goversion": runtime.Version()},
	})
	info.Set(1)
	return info
}
