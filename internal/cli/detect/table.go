package detect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
)

// TableVariable names the outbox table.
const TableVariable = "OUTBOX_TABLE"

// chooseTable finds the outbox. It leaves s.table nil if migrate is to create the built-in table, or if the question is open.
func (s *survey) chooseTable(ctx context.Context) error {
	tables, err := readTables(ctx, s.conn)
	if err != nil {
		return err
	}
	var candidates []*table
	if s.user.Given(TableVariable) == "" {
		if candidates, err = s.findOutboxes(ctx, tables); err != nil {
			return err
		}
	}
	builtIn := "public.events"
	if len(findTables(tables, builtIn)) > 0 {
		builtIn = "public.outbox_events"
	}
	isBuiltIn := func(name string) bool { return name == builtIn || name == builtInWithOwnSchema }
	g := guessTable(candidates, builtIn)
	g.check = func(answer string) error {
		if first, _, _ := strings.Cut(answer, ","); !isBuiltIn(answer) && len(findTables(tables, answer))+len(findTables(tables, first)) == 0 {
			return fmt.Errorf("the database has no table %s", first)
		}
		return nil
	}
	g = s.decide(TableVariable, g)
	if g.value == "" {
		return nil
	}
	first := g.value
	others := ""
	several := false
	if len(findTables(tables, first)) == 0 {
		first, others, several = strings.Cut(g.value, ",")
	}
	switch found := findTables(tables, strings.TrimSpace(first)); {
	case len(found) == 0 && isBuiltIn(g.value):
		s.set(TableVariable, g.value, g.reason)
		return nil
	case len(found) == 0:
		return fmt.Errorf("there is no table %q in this database: check the name and OUTBOX_POSTGRES_URL, or let init search without --table and %s", first, TableVariable)
	case len(found) > 1:
		return fmt.Errorf("several tables have the name %q: pass --table with one of %s", first, listTables(found))
	case !found[0].Readable:
		return fmt.Errorf("the role may not read %s: run init as the table's owner", found[0].SQL)
	default:
		s.table = found[0]
	}
	g.value = s.table.SQL
	if several { // the others have the columns of the first
		g.value += "," + others
	}
	s.set(TableVariable, g.value, g.reason)
	return s.table.readSamples(ctx, s.conn)
}

func (s *survey) hasSeveralTables() bool { return s.valueOf(TableVariable) != s.table.SQL }

func guessTable(candidates []*table, builtIn string) guess {
	switch {
	case len(candidates) == 0:
		return guess{value: builtIn, reason: "no table looks like an outbox, so migrate creates the built-in one; if you have one, pass --table",
			question: "No table looks like an outbox. Name yours, or accept the built-in table, which migrate creates."}
	case len(candidates) == 1 && !similarTables.has(candidates[0].Name):
		return guess{value: candidates[0].SQL, reason: "the only table whose name and columns look like an outbox"}
	}
	return guess{question: fmt.Sprintf("Which table is the outbox: %s, or the built-in %s, which migrate creates? For several, put commas between them.",
		listTables(candidates), builtIn)}
}

// findTables returns the tables that a user can mean by a name. Without a schema, one in public comes first.
func findTables(tables []*table, name string) []*table {
	schema, rest, _ := strings.Cut(name, ".")
	found := filter(tables, func(t *table) bool {
		return t.SQL == name || isSpelled(name, t.Name) || isSpelled(schema, t.Schema) && isSpelled(rest, t.Name)
	})
	if sql, err := config.ParseTable(name); err == nil && len(found) != 1 { // as OUTBOX_TABLE means it
		if exact := filter(tables, func(t *table) bool { return t.Schema == sql.Schema && t.Name == sql.Name }); len(exact) > 0 {
			return exact
		}
	}
	return prefer(found, func(t *table) bool { return t.Schema == "public" })
}

// findOutboxes returns the tables that are most likely an outbox.
func (s *survey) findOutboxes(ctx context.Context, tables []*table) ([]*table, error) {
	candidates := filter(tables, (*table).looksLikeOutbox)
	for _, t := range candidates {
		if t.Readable && !t.isNamedOutbox() {
			if err := t.readSamples(ctx, s.conn); err != nil {
				return nil, err
			}
		}
	}
	candidates = filter(candidates, (*table).looksLikeOutbox) // now by their values, too
	candidates = prefer(candidates, func(t *table) bool { return !similarTables.has(t.Name) })
	candidates = prefer(candidates, func(t *table) bool { return t.isNamedOutbox() || t.isMigrated() })
	return prefer(candidates, func(t *table) bool { return len(payloadCandidates(t.Columns)) > 0 }), nil
}

// prefer returns the items that have a quality, or all of them if none has.
func prefer[T any](items []T, quality func(T) bool) []T {
	if better := filter(items, quality); len(better) > 0 {
		return better
	}
	return items
}

func (t *table) isNamedOutbox() bool { return outboxTables.has(t.Schema + t.Name) }

// isMigrated reports whether the table has the columns that migrate adds.
func (t *table) isMigrated() bool {
	return len(filter(t.Columns, func(c *column) bool { return c.Name == "failed_reasons" || c.Name == "retried_attempts" })) == 2
}

// looksLikeOutbox reports whether the table is named like an outbox, or has a payload and two more signs of one.
// A done marker is no sign: posts and invoices are published and sent, too.
func (t *table) looksLikeOutbox() bool {
	if t.isNamedOutbox() {
		return true
	}
	payloads := payloadNames.best(t.Columns, kindJSON, kindText, kindBytes)
	if len(payloads) == 0 {
		return false
	}
	signs := 0
	switch payload := payloads[0]; {
	case payloadNames.rank(payload.Name) == 0:
		signs++
	case payload.is(kindText) && len(payload.samples) > 0 && !payload.holdsJSON():
		signs--
	}
	for _, names := range []vocabulary{topicNames, eventTypeNames[:1], aggregateTypeNames, headerNames, attemptNames} {
		if slices.ContainsFunc(t.Columns, func(c *column) bool { return names.has(c.Name) }) {
			signs++
		}
	}
	if messageTables.has(t.Name) {
		signs++
	}
	if t.Related {
		signs--
	}
	return signs >= 2
}

func listTables(tables []*table) string {
	const most = 10
	var names []string
	for _, t := range tables[:min(len(tables), most)] {
		names = append(names, t.SQL)
	}
	if len(tables) > most {
		names = append(names, fmt.Sprintf("%d more", len(tables)-most))
	}
	return strings.Join(names, ", ")
}

// chooseSlot avoids the default name if another database has it, since the relay would find that only after the poller has stopped.
// A checkpoint for that name shows a copy of a database, whose relay must not start as a new one.
func (s *survey) chooseSlot(ctx context.Context) error {
	const usual = "outbox_relay"
	relays := provenance.ListRelays(ctx, s.conn)
	g := guess{reason: "another database of this cluster has the slot " + usual}
	err := s.conn.QueryRow(ctx, `select coalesce(min(left(regexp_replace(lower(current_database()), '[^a-z0-9]', '_', 'g'), 50) || '_relay'), '')
		from pg_replication_slots where slot_name = $1 and database <> current_database() and not $2`,
		usual, slices.ContainsFunc(relays, func(r provenance.Relay) bool { return r.Slot == usual })).Scan(&g.value)
	s.slot = cmp.Or(s.chooseValue("OUTBOX_SLOT", g), usual)
	s.relays = filter(relays, func(r provenance.Relay) bool { return r.Slot == s.slot })
	return fault.Wrap(err, "list the slots")
}
