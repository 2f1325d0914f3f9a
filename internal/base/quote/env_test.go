package quote

import (
	"os/exec"
	"testing"
)

func TestEnvValueHasOnlyTheQuotesThatAShellNeeds(t *testing.T) {
	for text, needsQuotes := range map[string]bool{
		"events.{aggregate_type}.{event_type}": false,
		"public.outbox,tenant_*.outbox":        false,
		"größe,context:*":                      false,
		"/{database}/{slot}":                   false,
		"events.{event_type>}":                 true,
		"to do":                                true,
		"~/outbox":                             true,
		"a:~":                                  true,
		"=ls":                                  true,
		"a}":                                   true,
		`public."Outbox"`:                      true,
		"'shop':Producer":                      true,
	} {
		written, err := EnvValue(text)
		if err != nil || (written != text) != needsQuotes {
			t.Errorf("%s is written as %s: %v", text, written, err)
		}
		for _, shell := range []string{"sh", "bash", "zsh"} {
			if _, err := exec.LookPath(shell); err != nil {
				continue
			}
			read, err := exec.CommandContext(t.Context(), shell, "-c", "VALUE="+written+"\nprintf %s \"$VALUE\"").Output()
			if string(read) != text || err != nil {
				t.Errorf("%s reads %s as %s: %v", shell, written, read, err)
			}
		}
	}
}
