package testenv

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"outbox-relay/internal/test/testenv/machine"
)

// runFolderVariable names a folder in which the test binaries of one run share programs and clusters. The Makefile creates
// that folder for each run, and removes it afterwards. So it never holds a build of older code.
const runFolderVariable = "TEST_RUN_FOLDER"

// privateFolder replaces the run's folder if there is none, as with a plain `go test`. Main removes it.
var privateFolder struct {
	once sync.Once
	path string
	err  error
}

func findRunFolder() (string, error) {
	if path := os.Getenv(runFolderVariable); path != "" {
		return path, nil
	}
	privateFolder.once.Do(func() {
		privateFolder.path, privateFolder.err = os.MkdirTemp("", "outbox-relay-build-")
	})
	return privateFolder.path, privateFolder.err
}

// createOncePerRun returns the path of a file or folder with that name, and calls create if the run doesn't have it yet. The key must contain
// every input of create that can differ within a run. Others who ask for the same key wait, and never get an unfinished result.
func createOncePerRun(name, key string, create func(path string) error) (string, error) {
	runFolder, err := findRunFolder()
	if err != nil {
		return "", err
	}
	digest := sha256.Sum256([]byte(name + " " + key))
	folder := filepath.Join(runFolder, fmt.Sprintf("%x", digest[:8]))
	finished := filepath.Join(folder, name)
	if _, err := os.Stat(finished); err == nil {
		return finished, nil
	}

	if err := os.MkdirAll(folder, 0o755); err != nil {
		return "", err
	}
	lock, err := machine.AwaitLock(context.Background(), folder)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if _, err := os.Stat(finished); err == nil {
		return finished, nil
	}
	unfinished := filepath.Join(folder, "unfinished")
	if err := os.RemoveAll(unfinished); err != nil {
		return "", err
	}
	if err := create(unfinished); err != nil {
		return "", err
	}
	return finished, os.Rename(unfinished, finished)
}
