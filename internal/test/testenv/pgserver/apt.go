package pgserver

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// aptConfig keeps apt's lists and caches in one folder. It also removes the host's hooks, which would change the host.
const aptConfig = `Dir::State::Lists "%[1]s/lists";
Dir::Cache "%[1]s/cache";
Dir::Log "%[1]s/cache";
Acquire::Languages "none";
APT::Install-Recommends "false";
#clear APT::Update;
`

// privateApt reads the host's package sources, and writes only to its own folder. It needs no root.
type privateApt struct{ dir string }

func newPrivateApt(dir string) (privateApt, error) {
	apt := privateApt{dir}
	for _, folder := range []string{"lists/partial", "cache/archives/partial"} {
		if err := os.MkdirAll(filepath.Join(dir, folder), 0o755); err != nil {
			return apt, err
		}
	}
	return apt, os.WriteFile(filepath.Join(dir, "apt.conf"), fmt.Appendf(nil, aptConfig, dir), 0o644)
}

// update downloads the lists of packages. If one source fails, the lists of the others are still usable.
func (a privateApt) update(ctx context.Context) error {
	_, err := a.run(ctx, "apt-get", "-c", "apt.conf", "-o", "APT::Update::Error-Mode=any", "update")
	return err
}

// listPackages returns the names that begin with prefix.
func (a privateApt) listPackages(ctx context.Context, prefix string) ([]string, error) {
	names, err := a.run(ctx, "apt-cache", "-c", "apt.conf", "pkgnames", prefix)
	return strings.Fields(names), err
}

var plannedInstall = regexp.MustCompile(`(?m)^Inst (\S+)`)

// listMissing returns the packages that the host lacks to satisfy dependencies such as "libpq5 (>= 15)".
func (a privateApt) listMissing(ctx context.Context, dependencies []string) ([]string, error) {
	plan, err := a.run(ctx, "apt-get", "-c", "apt.conf", "--simulate", "satisfy", strings.Join(dependencies, ", "))
	var missing []string
	for _, match := range plannedInstall.FindAllStringSubmatch(plan, -1) {
		missing = append(missing, match[1])
	}
	return missing, err
}

// unpack downloads packages, extracts their files below root, and returns their dependencies.
// It runs none of their scripts.
func (a privateApt) unpack(ctx context.Context, root string, packages ...string) ([]string, error) {
	if len(packages) == 0 {
		return nil, nil
	}
	if _, err := a.run(ctx, "apt-get", append([]string{"-c", "apt.conf", "download"}, packages...)...); err != nil {
		return nil, err
	}
	var dependencies []string
	for _, archive := range globBelow(a.dir, "*.deb") {
		if _, err := a.run(ctx, "dpkg-deb", "--extract", archive, root); err != nil {
			return nil, err
		}
		field, err := a.run(ctx, "dpkg-deb", "--field", archive, "Depends")
		if err != nil {
			return nil, err
		}
		dependencies = append(dependencies, strings.Split(strings.TrimSpace(field), ", ")...)
		if err := os.Remove(filepath.Join(a.dir, archive)); err != nil {
			return nil, err
		}
	}
	return dependencies, nil
}

var aptError = regexp.MustCompile(`(?m)^(?:E|dpkg-deb): (.*)`)

// run returns a program's output. An error is one line: the first error that the program printed.
func (a privateApt) run(ctx context.Context, program string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = a.dir
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err == nil {
		return string(out), nil
	}
	if match := aptError.FindStringSubmatch(stderr.String()); match != nil {
		return "", fmt.Errorf("%s: %s", program, match[1])
	}
	return "", fmt.Errorf("%s: %w", program, err)
}
