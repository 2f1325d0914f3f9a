package cache

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
)

// CondaPackages returns a folder with these packages, such as "postgresql=18.6", and all that they depend on. They are
// downloaded once, and any number of processes may ask at the same time. An error says what to install.
func CondaPackages(ctx context.Context, logf func(format string, args ...any), packages ...string) (string, error) {
	names := strings.Join(packages, ", ")
	return Folder(ctx, "conda-"+strings.NewReplacer("=", "-", ", ", "-").Replace(names), func(work, target string) (string, error) {
		micromamba, err := exec.LookPath("micromamba")
		if err != nil {
			return "", fmt.Errorf("install micromamba, which downloads %s: %w", names, err)
		}
		logf("downloading %s from conda-forge, once", names)
		// Programs have the paths of their data compiled in, which has to be where they end up.
		prefix := filepath.Join(work, "prefix")
		return prefix, Run(logf, exec.CommandContext(ctx, micromamba, append([]string{"create", "--yes", "--quiet",
			"--override-channels", "--channel", "conda-forge", "--prefix", prefix, "--relocate-prefix", target}, packages...)...))
	})
}
