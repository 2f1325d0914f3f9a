package config

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/relay"
)

// readLayout reads how the table's columns make an event, and where the relay's objects are.
func (e *environment) readLayout(f *faults, t *outbox.Table) {
	switch read(f, e.TableLayout, oneOf("managed", "as-is")) {
	case "as-is":
		t.OwnSchema = cmp.Or(read(f, e.Schema, parseSchema), "outbox_relay")
		t.Columns = event.Columns{AsIs: true, Order: read(f, e.ColumnOrder, parseColumn)}
		e.readPayloadColumns(f, &t.Columns)
		t.Columns.Names = e.readMappedNames(f)
		t.Columns.Statuses = e.readStatuses(f)
		e.checkPayload(f, t.Columns)
		e.fitDefaultSubject(t.Columns)
	default:
		t.Columns.Names = e.columns(f)
		for _, v := range []text{e.Schema, e.ColumnOrder, e.PayloadColumns, e.ColumnStatus, e.ColumnPublishedAt, e.StatusPending, e.StatusPublished, e.StatusFailed, e.StatusIgnored} {
			if v.given() {
				f.add(v.name, "is only for %s=as-is: set that, or unset this", e.TableLayout.name)
			}
		}
	}
}

// readMappedNames reads the columns of a table that is used as it is. One column can have several uses, unless the
// relay writes it.
func (e *environment) readMappedNames(f *faults) map[string]string {
	names := map[string]string{}
	usedBy := map[string]string{}
	if !e.PayloadColumns.given() {
		e.ColumnPayload.value = cmp.Or(strings.TrimSpace(e.ColumnPayload.value), "payload")
	}
	marker := []columnVariable{{"status", e.ColumnStatus}, {"published_at", e.ColumnPublishedAt}}
	for _, v := range append(e.columnVariables(), marker...) {
		name := read(f, v.text, parseColumn)
		if other := usedBy[name]; other != "" && slices.Contains(marker, v) {
			f.add(v.text.name, "is the column %s, which is already %s: the relay writes the marker, so name another", name, other)
		}
		if name != "" {
			names[v.usual] = name
			usedBy[name] = v.text.name
		}
	}
	return names
}

func (e *environment) readStatuses(f *faults) event.Statuses {
	listedIn := map[string]string{}
	readList := func(v text, required bool) []string {
		switch given := strings.TrimSpace(v.value) != ""; {
		case given && !e.ColumnStatus.given():
			f.add(v.name, "is set without %s: name the column", e.ColumnStatus.name)
		case !given && required && e.ColumnStatus.given():
			f.add(v.name, "is required with %s: list the column's values for this state", e.ColumnStatus.name)
		}
		values := read(f, v, parseStatusList)
		for _, value := range values {
			if other := listedIn[value]; other != "" {
				f.add(v.name, "has %q, which is already in %s: list each value once", value, other)
			}
			listedIn[value] = v.name
		}
		return values
	}
	return event.Statuses{Pending: readList(e.StatusPending, true), Published: readList(e.StatusPublished, e.marksRows()),
		Failed: readList(e.StatusFailed, false), Ignored: readList(e.StatusIgnored, false)}
}

func (e *environment) marksRows() bool {
	return strings.EqualFold(strings.TrimSpace(e.AfterPublish.value), string(outbox.Mark))
}

// clearNone unsets the variables that have the answer "none" of init. A column of that name is written in double quotes.
func (e *environment) clearNone() {
	answers := []*text{&e.ColumnAggregateType, &e.ColumnAggregateID, &e.ColumnEventType, &e.ColumnPayload, &e.ColumnHeaders, &e.ColumnCreatedAt, &e.ColumnDueAt,
		&e.ColumnOrder, &e.HeaderColumns, &e.ColumnPublishedAt, &e.ColumnStatus, &e.StatusFailed, &e.StatusIgnored}
	if !e.marksRows() {
		answers = append(answers, &e.StatusPublished)
	}
	for _, t := range answers {
		if strings.TrimSpace(t.value) == "none" {
			t.value = ""
		}
	}
}

// isWritten reports whether the relay writes the column.
func isWritten(c event.Columns, name string) bool {
	return name != "" && (name == c.Name("status") || name == c.Name("published_at") || !c.AsIs && slices.Contains(ownColumns, name))
}

// checkPayload refuses two payloads, and a payload or an order that would change when its row is marked.
func (e *environment) checkPayload(f *faults, c event.Columns) {
	if c.PayloadColumns != nil && c.Name("payload") != "" {
		f.add(e.PayloadColumns.name, "is set in addition to %s: keep one of them", e.ColumnPayload.name)
	}
	for _, name := range c.PayloadColumns {
		if isWritten(c, name) {
			f.add(e.PayloadColumns.name, "has the marker %s, which changes after the insert: leave it out", name)
		}
	}
	if isWritten(c, c.Order) {
		f.add(e.ColumnOrder.name, "is the column %s, which the relay writes: name another", c.Order)
	}
}

// isExplicit reports whether the value comes from the environment, and is not the default.
func (t text) isExplicit() bool { return strings.TrimSpace(os.Getenv(t.name)) != "" }

// fitDefaultSubject leaves the tokens out of the default subject for which the table has no column.
func (e *environment) fitDefaultSubject(c event.Columns) {
	if e.Subject.isExplicit() {
		return
	}
	e.Subject.value = "events"
	for _, usual := range []string{"aggregate_type", "event_type"} {
		if c.Name(usual) != "" {
			e.Subject.value += ".{" + usual + "}"
		}
	}
}

// checkMarker refuses work for which the table has no column.
func (e *environment) checkMarker(f *faults, r relay.Config) {
	m := r.Table.Mapping()
	if r.Table.Mode == outbox.Mark && !m.HasMarker() {
		f.add(e.AfterPublish.name, "is %s, but the table has no marker: set %s or %s, or choose %s or %s",
			outbox.Mark, e.ColumnStatus.name, e.ColumnPublishedAt.name, outbox.Delete, outbox.Keep)
	}
	if knowsAge := m.Has("published_at") || m.Has("status") && m.Has("created_at"); r.Housekeeping.Retention > 0 && !knowsAge {
		f.add(e.Retention.name, "needs a time column: set %s, or both %s and %s", e.ColumnPublishedAt.name, e.ColumnStatus.name, e.ColumnCreatedAt.name)
	}
}

// checkFollow refuses to follow rows that never show that they are done, and a due time that would be ignored or overwritten.
func (e *environment) checkFollow(f *faults, t outbox.Table) {
	c := t.Columns
	if c.FollowsRows && t.Mode == outbox.Keep {
		f.add(e.Follow.name, "is rows, and with %s=%s every row stays pending: set that to %s or %s, or follow inserts", e.AfterPublish.name, outbox.Keep, outbox.Mark, outbox.Delete)
	}
	switch {
	case c.DueAt == "":
	case !c.FollowsRows:
		f.add(e.ColumnDueAt.name, "needs %s=rows: set that, or unset this", e.Follow.name)
	case isWritten(c, c.DueAt):
		f.add(e.ColumnDueAt.name, "is the column %s, which the relay writes: name another", c.DueAt)
	}
}

func parseSchema(s string) (string, error) {
	name, err := parseColumn(s)
	if err != nil {
		return "", fmt.Errorf("is %q: write the name of one schema, with special characters in double quotes", s)
	}
	return name, nil
}

func parseZone(s string) (*time.Location, error) {
	zone, err := pgtime.LoadZone(s)
	if err != nil {
		return nil, fmt.Errorf("is %q: %w", s, err)
	}
	return zone, nil
}

func parseStatusList(s string) ([]string, error) {
	values := strings.Split(s, ",")
	for i := range values {
		values[i] = strings.TrimSpace(values[i])
		if values[i] == "" {
			return nil, fmt.Errorf("is %q, which has an empty value: remove the extra comma", s)
		}
	}
	return values, nil
}
