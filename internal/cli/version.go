package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/prometheus/client_golang/prometheus"
)

// version and commit are set by the linker (-X main.version) in releases and images. An image is built
// without a checkout, so Go knows neither there.
var version, commit string

// buildVersion returns the release, or otherwise what Go recorded of the checkout that it built.
func buildVersion() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "development"
}

// buildCommit returns the commit, marked where the checkout had uncommitted changes.
func buildCommit() string {
	if commit != "" {
		return commit
	}
	settings := map[string]string{"vcs.revision": "unknown"}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			settings[s.Key] = s.Value
		}
	}
	if settings["vcs.modified"] == "true" {
		return settings["vcs.revision"] + " with changes"
	}
	return settings["vcs.revision"]
}

// versionText is what `outbox-relay version` prints.
func versionText() string {
	return fmt.Sprintf("outbox-relay %s\ncommit %s\n%s %s/%s\n",
		buildVersion(), buildCommit(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

// buildInfo returns the metric outbox_relay_build_info. Its value is always 1; the labels carry the
// versions, so that a query can join them to other metrics.
func buildInfo() prometheus.Collector {
	info := prometheus.NewGauge(prometheus.GaugeOpts{
		Namespace: "outbox_relay", Name: "build_info", Help: "Always 1; the labels have the version of the relay and of Go.",
		ConstLabels: prometheus.Labels{"version": buildVersion(), "goversion": runtime.Version()},
	})
	info.Set(1)
	return info
}
