package config

import "testing"

func TestNearest(t *testing.T) {
	t.Parallel()
	for typed, want := range map[string]string{"stauts": "status", "drp": "drop", "publish": "", "x": "", "": ""} {
		if got := NearestName(typed, []string{"status", "drop", "retry"}); got != want {
			t.Errorf("%q: %q, want %q", typed, got, want)
		}
	}
}
