package main

// This file checks that .ci/run catches each of guardedFaults. For each, it runs only the test that guards against it.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// parallelMutants is more than a small machine has cores, since a test waits for minutes for an event that is lost.
const parallelMutants = 4

// checkGate prints a line for each selected fault. It fails if one survives, or if a guard doesn't pass without its fault.
func checkGate(only *regexp.Regexp) error {
	selected := slices.DeleteFunc(slices.Clone(guardedFaults), func(f guardedFault) bool { return !only.MatchString(f.name) })
	if len(selected) == 0 {
		return fmt.Errorf("no fault matches %q", only)
	}
	if err := checkGuardsPass(selected); err != nil {
		return err
	}
	fmt.Println("| mutant | caught by |\n|---|---|")
	failures := make([]error, len(selected))
	var group errgroup.Group
	group.SetLimit(parallelMutants)
	for i, f := range selected {
		group.Go(func() error {
			failures[i] = f.checkCaught()
			return nil
		})
	}
	_ = group.Wait() // failures has every error, and not just the first.
	return errors.Join(failures...)
}

// checkGuardsPass runs the guards on the unchanged code. One that is skipped belongs to the tier full, and so guards nothing.
func checkGuardsPass(faults []guardedFault) error {
	testsByFolder := map[string][]string{}
	for _, f := range faults {
		testsByFolder[f.guard.folder] = append(testsByFolder[f.guard.folder], f.guard.test)
	}
	for folder, tests := range testsByFolder {
		output, err := runTests(folder, tests, "")
		for _, test := range tests {
			if err != nil || !hasResult(output, "PASS", test) {
				return fmt.Errorf("the guards in %s don't pass without a fault:\n%s", folder, output)
			}
		}
	}
	return nil
}

// checkCaught returns nil only if the guard itself fails. A mutant that doesn't compile proves nothing.
func (f guardedFault) checkCaught() error {
	m, err := f.apply()
	if err != nil {
		return err
	}
	return m.withOverlay(func(overlay string) error {
		if output, err := exec.Command("go", "build", "-overlay", overlay, "./internal/cli").CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", f.name, err, output)
		}
		output, err := runTests(f.guard.folder, []string{f.guard.test}, "-overlay="+overlay)
		switch {
		case err == nil:
			return fmt.Errorf("%s: it survives %s", f.name, f.guard.test)
		case !hasResult(output, "FAIL", f.guard.test):
			return fmt.Errorf("%s: %w\n%s", f.name, err, output)
		}
		fmt.Printf("| %s | %s: %.160s |\n", f.name, f.guard.test, summarizeFailure(output))
		return nil
	})
}

// runTests runs tests in the tier ci, which includes the default tier.
// The parameter flag goes into GOFLAGS, so that it also applies to the relays that they build.
func runTests(folder string, tests []string, flag string) ([]byte, error) {
	cmd := exec.Command("go", "test", "-vet=off", "-count=1", "-tags=ci", "-v", "-run", "^("+strings.Join(tests, "|")+")$", "./"+folder)
	cmd.Env = append(os.Environ(), "GOFLAGS="+os.Getenv("GOFLAGS")+" "+flag)
	return cmd.CombinedOutput()
}

func hasResult(output []byte, result, test string) bool {
	return bytes.Contains(output, []byte("\n--- "+result+": "+test+" ("))
}

var testMessage = regexp.MustCompile(`(?m)^ +\w+_test\.go:\d+: (.*)`)

// summarizeFailure returns the last message of a test's own code, apart from those of skipped subtests.
func summarizeFailure(output []byte) (last []byte) {
	for _, message := range testMessage.FindAllSubmatch(output, -1) {
		if !bytes.Contains(message[1], []byte("belongs to the tier full")) {
			last = message[1]
		}
	}
	return last
}
