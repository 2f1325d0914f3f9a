package e2e

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/test/testenv"
)

// valuesByType has a type in each line, and then values of it.
var valuesByType = [][]string{
	{"char(8)", "order", "", "a b"}, {"boolean", "true", "no"}, {"inet", "192.0.2.1", "2001:db8::/32"}, {"cidr", "192.0.2.0/24"},
	{"text", "", "é\"\\\n", "t"}, {"varchar(9)", "a ", "1"}, {"name", "x"}, {`"char"`, "x"}, {"bytea", `\x00ff41`, ""}, {"bit(3)", "101"},
	{"bigint", "-9223372036854775808", "0"}, {"numeric(6,2)", "1.5", "NaN"}, {"float8", "0.30000000000000004", "-Infinity", "1e300"}, {"money", "1.5"},
	{"timestamptz", "2026-01-02 03:04:05.6+02", "infinity"}, {"timestamp", "2026-01-02 03:04", "0044-03-15 BC"}, {"date", "2026-01-02"},
	{"timetz", "03:04+02"}, {"interval", "1 year -2 hours"}, {"tstzrange", "[2026-01-01,)", "empty"}, {"uuid", "A0EEBC999C0B4EF8BB6D6BB9BD380A11"},
	{"json", `{"a":  1}`, "null"}, {"jsonb", `[1.0, "x"]`}, {"boolean[]", "{t,NULL}", "{}"}, {"point", "(0.1,2)"}, {"regclass", "box"},
	{"mood", "so so"}, {"flag", "true"}, {"pair", "(,)", "(t,x)"},
}

var timesByType = [][]string{
	{"timestamptz", "2026-01-02 03:04:05.6+02", "-infinity"}, {"timestamp(0)", "2026-01-02 03:04:05"},
	{"bigint", "1700000000", "1700000000120", "1700000000000001", "0", "9000000000000000000"}, {"int", "1700000000", "-1"},
}

// A row gives the same message from the slot and from the table, whatever its types and the database's settings are.
// ROWS_SEED draws other uses of the columns, and other rows.
func TestSameRowSameMessage(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const rows = 40
	random := rand.New(rand.NewPCG(testenv.Number[uint64](t, "ROWS_SEED", 1), 0))
	columns := append([][]string{timesByType[random.IntN(len(timesByType))]}, valuesByType...)
	var names, definitions, headers []string
	for i, column := range columns {
		names = append(names, fmt.Sprint("c", i))
		definitions = append(definitions, fmt.Sprint("c", i, " ", column[0]))
		if column[0] != "text" { // its line break would park the row
			headers = append(headers, names[i]+[]string{"", ":h" + names[i], ":*"}[random.IntN(3)])
		}
	}
	anyColumn := func() string { return names[random.IntN(len(names))] }
	g := setupGuest(t, `create type mood as enum ('so so'); create domain flag as boolean; create type pair as (a boolean, b char(2));
		create table box (`+strings.Join(definitions, ", ")+`, id serial primary key)`,
		"AFTER_PUBLISH=keep", "COLUMN_CREATED_AT=c0", "COLUMN_AGGREGATE_TYPE="+anyColumn(), "COLUMN_AGGREGATE_ID="+anyColumn(), "COLUMN_EVENT_TYPE="+anyColumn(),
		"HEADER_COLUMNS="+strings.Join(headers, ","), "TIME_ZONE=America/St_Johns", "COLUMN_ORDER=id",
		"PAYLOAD_COLUMNS="+strings.Join(names, ",")+":last", "SUBJECT=events.{"+strings.Join(names[1:11], "}.{")+"}")
	for _, setting := range []string{"datestyle = german", "timezone = 'Asia/Tokyo'", "intervalstyle = iso_8601", "bytea_output = escape", "extra_float_digits = -3"} {
		g.exec(`alter role ` + g.role + ` set ` + setting)
	}
	g.migrate()
	g.streaming()
	for range rows {
		values := make([]string, len(columns))
		for i, column := range columns {
			values[i] = "null"
			if drawn := random.IntN(len(column)); drawn > 0 {
				values[i] = quote.Literal(column[drawn])
			}
		}
		g.exec(`insert into box values (` + strings.Join(values, ", ") + `)`)
	}
	g.expect(0, "", "replay --yes --to 9999-01-01")
	describe := func(m message) string {
		for name := range m.Header {
			if strings.HasPrefix(name, "Nats-") || strings.HasPrefix(name, "Outbox-") {
				delete(m.Header, name)
			}
		}
		return fmt.Sprintf("%s %v %s", m.Subject, m.Header, m.Data)
	}
	messages := g.messages()
	if len(messages) != 2*rows {
		t.Fatalf("the stream has %d messages, want %d", len(messages), 2*rows)
	}
	for i := range rows {
		slot := describe(messages[i])
		if table := describe(messages[rows+i]); slot != table {
			t.Errorf("from the slot:  %s\nfrom the table: %s", slot, table)
		}
	}
}
