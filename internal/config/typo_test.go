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

func TestDistance(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		a, b string
		want int
	}{{"", "", 0}, {"", "abc", 3}, {"abc", "", 3}, {"abc", "abc", 0}, {"kitten", "sitting", 3}, {"flaw", "lawn", 2}} {
		if got := countEdits(test.a, test.b); got != test.want {
			t.Errorf("%s, %s: got %d, want %d", test.a, test.b, got, test.want)
		}
	}
}
