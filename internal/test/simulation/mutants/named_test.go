package main

import "testing"

// The faults can still be put into the code.
func TestNamedMutants(t *testing.T) {
	t.Chdir("../../../..")
	if _, err := namedMutants(); err != nil {
		t.Error(err)
	}
}
