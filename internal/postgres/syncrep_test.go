package postgres

import "testing"

func TestStandbyNames(t *testing.T) {
	for names, want := range map[StandbyNames]struct{ matches, harmful bool }{
		``:                                  {},
		`a, b`:                              {},
		`outbox_relay, "outbox-relay 2"`:    {},
		`"a,*", "b""*", """outbox-relay"""`: {},
		`*`:                                 {true, true},
		`"*"`:                               {true, true},
		`"any",*`:                           {true, true},
		`2(a,*)`:                            {true, true},
		`FIRST 1 (a, "Outbox-RELAY")`:       {true, true},
		`ANY 2 (a, "outbox-relay")`:         {true, true},
		` any 1(*)`:                         {true, false},
	} {
		if names.MatchesRelay() != want.matches || names.IsHarmful() != want.harmful {
			t.Errorf("%s: matches %t, harmful %t, want %+v", names, names.MatchesRelay(), names.IsHarmful(), want)
		}
	}
}
