package readers

import (
	"strings"
	"testing"

	"outbox-relay/internal/outbox"
)

func TestWarningsOfSlots(t *testing.T) {
	for name, c := range map[string]struct {
		slot                 Slot
		ofMessages, ofUnread int
	}{
		"a reader that lags":      {slot: Slot{PID: 7, HeldBytes: 5 * gibibyte}, ofMessages: 1},
		"a reader that restarts":  {slot: Slot{HeldBytes: gibibyte - 1}, ofMessages: 1},
		"a leftover":              {slot: Slot{HeldBytes: gibibyte}, ofMessages: 1, ofUnread: 1},
		"a stopped relay":         {slot: Slot{IsRelay: true}},
		"the leftover of a relay": {slot: Slot{IsRelay: true, HeldBytes: gibibyte}, ofUnread: 1},
	} {
		t.Run(name, func(t *testing.T) {
			c.slot.Name = "indexer"
			ofMessages := warnOfMessages([]Slot{c.slot})
			ofUnread := warnOfUnreadSlots([]Slot{c.slot})
			if len(ofMessages) != c.ofMessages || len(ofUnread) != c.ofUnread {
				t.Errorf("got %v and %v, want %d and %d warnings", ofMessages, ofUnread, c.ofMessages, c.ofUnread)
			}
			for _, w := range append(ofMessages, ofUnread...) {
				if !strings.Contains(w.What, "indexer") || w.SQL != "" || strings.Contains(w.Remedy, "pg_drop_replication_slot") {
					t.Errorf("%v must name the slot, and have no statement that drops it", w)
				}
			}
		})
	}
}

func TestApplicationSchemaIsNeverExcluded(t *testing.T) {
	for schema, isExcluded := range map[string]bool{"outbox_relay": true, "shop": false} {
		table := outbox.Table{Schema: "public", Name: "box", OwnSchema: schema}
		table.Columns.AsIs = true
		remedy := warnOfPublications([]string{"dbz_publication"}, []outbox.Table{table})[0].Remedy
		if strings.Contains(remedy, "schema.exclude.list") != isExcluded {
			t.Errorf("with OUTBOX_SCHEMA=%s, the remedy is: %s", schema, remedy)
		}
	}
}
