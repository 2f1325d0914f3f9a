package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The faults can still be put into the code.
func TestNamedMutants(t *testing.T) {
	t.Chdir("../../../..")
	if _, err := namedMutants(); err != nil {
		t.Error(err)
	}
}

// Each fault of the gate still applies, and nobody has removed its guard or moved it to the tier full.
func TestGuardsStayInTheGate(t *testing.T) {
	t.Chdir("../../../..")
	for _, f := range guardedFaults {
		if _, err := f.apply(); err != nil {
			t.Error(err)
		}
		if body := readTestBody(t, f.guard); body == "" || strings.Contains(body, "\n\ttestenv.Full(t)") {
			t.Errorf(".ci/run doesn't run %s, which guards against this fault: %s", f.guard.test, f.name)
		}
	}
}

func readTestBody(t *testing.T, g guard) string {
	files, _ := filepath.Glob(filepath.Join(g.folder, "*_test.go"))
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if _, rest, isThere := strings.Cut(string(source), "\nfunc "+g.test+"("); isThere {
			body, _, _ := strings.Cut(rest, "\n}\n")
			return body
		}
	}
	return ""
}
