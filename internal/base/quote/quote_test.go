package quote

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestShellReadsTheSameText(t *testing.T) {
	for _, text := range []string{"", "plain", "a  b", "-'", "~", "*", "!!", `%s\n'`, "';exit 7;'", "$(exit 7)", "`exit 7`", "a\nb\n\n", "\x1b1", "\xff", "ü\u009b"} {
		word := Shell(text)
		out, err := exec.Command("sh", "-c", "printf '<%s>' "+word).Output()
		if err != nil || string(out) != "<"+text+">" || Line(word) != word || strings.Contains(word, "`") {
			t.Errorf("%q as %s: got %q, %v", text, word, out, err)
		}
		logged := strconv.Quote(word)
		if err := exec.Command("sh", "-c", ": "+logged[1:len(logged)-1]).Run(); err != nil {
			t.Errorf("%q is executed when pasted from a log: %v", text, err)
		}
	}
}

func TestControlsAreEscaped(t *testing.T) {
	for _, c := range [][2]string{
		{Line("ü\x1b[2J\n\u202e\x9b"), `ü\x1b[2J\n\u202e` + "\ufffd"},
		{Message("a\r\n\tb\nc"), "a\\r\n  b\n  c"},
		{JSON("[\n\"\u009b\"]"), "[\n\"\\u009b\"]"},
		{Statement("SELECT " + Literal("\"'\n") + ", " + Literal("\\\n")), `SELECT E'"''\u000a', E'\\\u000a'`},
	} {
		if c[0] != c[1] {
			t.Errorf("got %q, want %q", c[0], c[1])
		}
	}
}
