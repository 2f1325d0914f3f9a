package testenv

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"
)

func TestCreateOncePerRun(t *testing.T) {
	var creations atomic.Int32
	read := func(key string) string {
		path, err := createOncePerRun("file", key, func(path string) error {
			creations.Add(1)
			return os.WriteFile(path, []byte(key), 0o600)
		})
		if err != nil {
			t.Error(err)
		}
		text, _ := os.ReadFile(path) // the caller compares the text
		return string(text)
	}

	t.Setenv(runFolderVariable, t.TempDir())
	var callers sync.WaitGroup
	for _, key := range []string{"a", "b", "a", "b", "a", "b"} {
		callers.Go(func() {
			if text := read(key); text != key {
				t.Errorf("the file of key %s has %q", key, text)
			}
		})
	}
	callers.Wait()
	if count := creations.Load(); count != 2 {
		t.Errorf("two keys caused %d creations", count)
	}

	t.Setenv(runFolderVariable, t.TempDir())
	read("a")
	if count := creations.Load(); count != 3 {
		t.Error("a new run got the file of the previous one")
	}
}

func TestFailedCreationIsRetried(t *testing.T) {
	t.Setenv(runFolderVariable, t.TempDir())
	errInterrupted := errors.New("interrupted")
	_, err := createOncePerRun("folder", "", func(path string) error { return errors.Join(os.Mkdir(path, 0o700), errInterrupted) })
	if !errors.Is(err, errInterrupted) {
		t.Fatalf("the first attempt returns %v", err)
	}
	isCreatedAgain := false
	_, err = createOncePerRun("folder", "", func(path string) error {
		isCreatedAgain = true
		return os.Mkdir(path, 0o700)
	})
	if err != nil || !isCreatedAgain {
		t.Errorf("the second attempt returns %v, and has created the folder: %t", err, isCreatedAgain)
	}
}
