package pgserver

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
)

// system is the host's operating system.
type system struct {
	// ids has its name, then the names of the systems that it derives from: "ubuntu", "debian". It is never empty.
	ids     []string
	version string
}

func readSystem() system {
	osRelease, _ := os.ReadFile("/etc/os-release") // macOS has none
	return parseSystem(runtime.GOOS, string(osRelease))
}

func parseSystem(goos, osRelease string) system {
	fields := map[string]string{}
	for line := range strings.Lines(osRelease) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		fields[name] = strings.Trim(value, `"'`)
	}
	return system{
		ids:     append([]string{cmp.Or(fields["ID"], goos)}, strings.Fields(fields["ID_LIKE"])...),
		version: fields["VERSION_ID"],
	}
}

func (s system) isLike(id string) bool { return slices.Contains(s.ids, id) }

// explainMissingServer returns an error of one line, which ends with the command that installs Postgres.
// downloadErr is why the download with apt failed, or nil if the host has no apt.
func (s system) explainMissingServer(major int, downloadErr error) error {
	what := fmt.Sprintf("found no Postgres %s", wanted(major))
	if downloadErr != nil {
		what += " (" + downloadErr.Error() + ")"
	}
	return fmt.Errorf("%s; set POSTGRES_BIN to its bin folder, or install it: %s", what, s.installCommand(major, downloadErr))
}

// installCommand returns the command that installs a supported Postgres, or the address of instructions if none is known.
func (s system) installCommand(major int, downloadErr error) string {
	const instructions = "https://www.postgresql.org/download/"
	release, _, _ := strings.Cut(s.version, ".")
	switch {
	case s.isLike("darwin"):
		return fmt.Sprintf("brew install postgresql@%d", cmp.Or(major, newestPackaged))
	case s.isLike("debian") && (major != 0 || errors.Is(downloadErr, errNotPackaged)):
		// The script adds the package source of the Postgres project, which has every version.
		return fmt.Sprintf("sudo apt-get install postgresql-common && sudo /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh"+
			" && sudo apt-get install postgresql-%d", cmp.Or(major, newestPackaged))
	case major != 0:
		return instructions
	case s.isLike("debian"):
		return "sudo apt-get update && sudo apt-get install postgresql"
	case s.isLike("amzn"):
		return "sudo dnf install postgresql16-server postgresql16-contrib"
	case s.isLike("fedora") && (release == "8" || release == "9"):
		// The default version of Enterprise Linux 8 and 9 is too old.
		return "sudo dnf module enable postgresql:16 && sudo dnf install postgresql-server postgresql-contrib"
	case s.isLike("fedora"):
		return "sudo dnf install postgresql-server postgresql-contrib"
	case s.isLike("suse"):
		return "sudo zypper install postgresql-server postgresql-contrib"
	case s.isLike("arch"):
		return "sudo pacman -S postgresql"
	case s.isLike("alpine"):
		return "sudo apk add postgresql postgresql-contrib"
	}
	return instructions
}
