package quote

import (
	"strings"
	"testing"
)

func TestCut(t *testing.T) {
	for text, want := range map[string]string{
		"":                          "",
		strings.Repeat("x", 200):    strings.Repeat("x", 200),
		strings.Repeat("x", 201):    strings.Repeat("x", 197) + "...",
		strings.Repeat("€", 100):    strings.Repeat("€", 65) + "...",
		strings.Repeat("\x80", 300): strings.Repeat("\x80", 194) + "...",
	} {
		if got := Cut(text); got != want {
			t.Errorf("Cut(%q) = %q, want %q", text, got, want)
		}
	}
}
