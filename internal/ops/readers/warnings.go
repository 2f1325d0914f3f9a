package readers

import (
	"fmt"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Page is the manual's section on other readers.
const Page = "docs/other-readers.md"

// DebeziumSetting makes Debezium Server ignore all logical messages of the relay and its functions. A shorter pattern such as outbox.*
// would also drop the events of an application that writes its own messages with the prefix "outbox".
const DebeziumSetting = "debezium.source.message.prefix.exclude.list=outbox[-_](relay|event:|notice:).*"

const (
	gibibyte = 1 << 30
	// unreadSlotWarnBytes is how much WAL a slot without a reader must hold to get a warning.
	unreadSlotWarnBytes = gibibyte
)

// warningStays ends each remedy whose effect this package can't see.
const warningStays = ". This warning remains after the fix. See " + Page

func (s Slot) describe() string {
	switch {
	case s.PID == 0:
		return fmt.Sprintf("%s (%s, no reader now)", s.Name, s.Plugin)
	case s.Application == "":
		return fmt.Sprintf("%s (%s)", s.Name, s.Plugin)
	}
	return fmt.Sprintf("%s (%s, read by %s)", s.Name, s.Plugin, s.Application)
}

// warnOfMessages returns one warning for all slots that aren't a relay's, or none.
func warnOfMessages(slots []Slot) []*fault.Error {
	var names []string
	for _, s := range slots {
		if !s.IsRelay {
			names = append(names, s.describe())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []*fault.Error{{
		What: "the relay writes logical messages to WAL, which can crash the reader of another slot: " + strings.Join(names, ", "),
		Remedy: "make each reader ignore them, unless it does already, as a subscription does. Debezium Server needs `" + DebeziumSetting + "`. " +
			"With a text plugin such as wal2json, don't pass binary payloads to outbox_emit" + warningStays,
	}}
}

// warnOfPublications returns one warning for all these publications, or none.
func warnOfPublications(publications []string, tables []outbox.Table) []*fault.Error {
	if len(publications) == 0 {
		return nil
	}
	forDebezium := "a table.include.list without the relay's tables"
	if tables[0].OwnSchema == "outbox_relay" { // another schema may also have tables that Debezium must capture
		forDebezium += ", or `debezium.source.schema.exclude.list=outbox_relay`"
	}
	return []*fault.Error{{
		What: "the tables or columns that migrate creates are also in publication " + strings.Join(publications, ", ") +
			". A subscriber that lacks them stops, and a first copy or snapshot of the relay's tables includes the signing key",
		Remedy: "if a subscriber lacks them, " + DescribeSubscriberSteps(tables) + ". Debezium needs " + forDebezium +
			". If the key has reached a place that you don't trust, rotate it" + warningStays,
	}}
}

// DescribeSubscriberSteps says how a subscriber gets the tables and columns that migrate creates for these outboxes.
func DescribeSubscriberSteps(tables []outbox.Table) string {
	steps := "run `outbox-relay migrate` as the owner of its tables, with the subscriber's URL and the relay's other variables"
	if tables[0].Columns.AsIs {
		return steps
	}
	return steps + ", and then `" + deleteVersionsSQL(tables) + "` there. A partitioned outbox also needs each new partition there"
}

// deleteVersionsSQL empties the lists of applied migrations, whose rows on a subscriber would collide with the publisher's.
// On the wrong database it does no harm, since migrate fills them again. The condition makes it fail on an unrelated table.
func deleteVersionsSQL(tables []outbox.Table) string {
	var statements []string
	for _, t := range tables {
		name := postgres.Quote(t.Schema, postgres.VersionTable(t.Name))
		if t.Schema == "public" { // a log line would escape the quotes
			name = postgres.Name(t.Schema, postgres.VersionTable(t.Name))
		}
		statements = append(statements, "DELETE FROM "+name+" WHERE is_applied")
	}
	return quote.Statement(strings.Join(statements, "; "))
}

// warnOfUnreadSlots returns a warning for each slot that has no reader and holds much WAL, also if it is another relay's.
func warnOfUnreadSlots(slots []Slot) (warnings []*fault.Error) {
	for _, s := range slots {
		if s.PID == 0 && s.HeldBytes >= unreadSlotWarnBytes {
			warnings = append(warnings, &fault.Error{
				What: fmt.Sprintf("slot %s has no reader, and holds %.1f GiB of WAL, which can fill the disk", s.Name, float64(s.HeldBytes)/gibibyte),
				Remedy: "find the team that owns it, and ask them to start its reader. " +
					"Don't drop it without asking its owner: its unread changes would be lost",
			})
		}
	}
	return warnings
}
