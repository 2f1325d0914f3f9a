package pgserver

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"

	"outbox-relay/internal/test/testenv/cache"
)

// packaged has the version that is downloaded for each major one.
var packaged = map[int]string{15: "15.18", 16: "16.14", 17: "17.10", 18: "18.6"}

const newestPackaged = 18

// download returns the bin folder of a server in the cache. It takes conda-forge's if the host has micromamba,
// and otherwise that of Debian or Ubuntu. An error says how to install Postgres.
func download(ctx context.Context, major int, logf logFunc) (string, error) {
	host := readSystem()
	bin, err := Fetch(ctx, major, logf)
	if err == nil {
		return bin, nil
	}
	if !errors.Is(err, exec.ErrNotFound) {
		logf("%v", err)
	}
	if !host.isLike("debian") {
		return "", host.explainMissingServer(major, nil)
	}
	bin, err = fetchWithApt(ctx, host, major, logf)
	if err != nil {
		return "", host.explainMissingServer(major, err)
	}
	return bin, nil
}

// Fetch returns the bin folder of conda-forge's server. Any number of processes
// may fetch at the same time. major 0: the newest.
func Fetch(ctx context.Context, major int, logf logFunc) (string, error) {
	if major == 0 {
		major = newestPackaged
	}
	version, ok := packaged[major]
	if !ok {
		return "", fmt.Errorf("only Postgres %d to %d can be downloaded", oldest, newestPackaged)
	}
	dir, err := cache.CondaPackages(ctx, logf, "postgresql="+version)
	return filepath.Join(dir, "bin"), err
}
