package quote

import (
	"strings"
	"testing"
)

func TestHideValues(t *testing.T) {
	for reason, want := range map[string]string{
		"the row's " + Subject(`a."b".c`) + " can't be used":                `the row's subject "…" can't be used`,
		Cut("the row's " + Subject(strings.Repeat("x", 300))):               `the row's subject "…`,
		`Permissions Violation for Publish to "users.ann"`:                  `Permissions Violation for Publish to "…"`,
		`Permissions Violation for Publish to "$JS.API.INFO"`:               `Permissions Violation for Publish to "$JS.API.INFO"`,
		"7: " + PostgresSays + "not for\nann (SQLSTATE 23514)":              "7: " + PostgresSays + "…",
		`read: ERROR: invalid input syntax: "ann" (SQLSTATE 22P02)`:         `read: ERROR: … (SQLSTATE 22P02)`,
		`Key (name)=(ann (2)) is still referenced from table "deliveries".`: `Key (name)=(…) is still referenced from table "deliveries".`,
	} {
		if got := HideValues(reason); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
