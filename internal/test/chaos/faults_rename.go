package chaos

import (
	"fmt"
	"strings"
)

var renameFaults = []fault{
	{name: "a tenant is renamed", on: postgres, fits: func(p plan) bool { return p.several }, strike: renameTenant},
}

// renameTenant renames the schema of an additional table while its events are under way. Its writers fail until
// the schema has its name back.
func renameTenant(s *season) injury {
	s.Helper()
	additional := s.writers.tables.all()[1:]
	table := additional[s.random.IntN(len(additional))]
	s.renamed = append(s.renamed, table)
	schema, _, _ := strings.Cut(table, ".")
	rename := func(from, to string) {
		s.exec(fmt.Sprintf(`do $$ begin if to_regnamespace('%[1]s') is not null then alter schema %[1]s rename to %s; end if; end $$`, from, to))
	}
	rename(schema, "joined_renamed")
	return injury{s.between(200, 3000), func() { rename("joined_renamed", schema) }}
}

// finishRenames runs the relays once more if they were stopped before they had followed a rename. The outcomes of
// that table then wait among the leftovers, and the next start must write them without publishing anything again.
func (s *season) finishRenames() {
	s.Helper()
	countWaiting := func() int { return ask[int](s, `select count(*) from outbox_relay_leftovers where waiting`) }
	if len(s.renamed) == 0 || countWaiting() == 0 {
		return
	}
	s.Logf("%d outcomes wait after the stop: starting the relays again", countWaiting())
	s.startRelays()
	s.await("the waiting outcomes", func() bool { return countWaiting() == 0 })
	s.stopRelays()
}
