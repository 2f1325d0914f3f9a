package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/cli/detect"
	"outbox-relay/internal/config"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
	"outbox-relay/sink/message"
)

func writeWarnings(report *strings.Builder, warnings []string) {
	for _, warning := range warnings {
		fmt.Fprintf(report, "\nWarning: %s.\n", quote.Line(warning))
	}
}

// writeColumns writes a line for each column of the table.
func writeColumns(report *strings.Builder, columns []detect.Use) {
	if len(columns) == 0 {
		return
	}
	table := tabwriter.NewWriter(report, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprint(table, "\nCOLUMN\tROLE\tWHY\n") // a strings.Builder takes everything
	for _, c := range columns {
		_, _ = fmt.Fprintf(table, "%s\t%s\t%s\n", quote.Line(c.Column), quote.Line(c.Role), quote.Line(c.Reason))
	}
	_ = table.Flush()
}

// sampleTables returns the sample of the first table, with the pending rows of all.
func sampleTables(ctx context.Context, conn *pgx.Conn, configured outbox.Table) (first outbox.Sample, err error) {
	tables, err := configured.ToMigrate(ctx, conn)
	if err != nil {
		return first, err
	}
	var pending int64
	for _, table := range slices.Backward(tables) {
		if err := checkTable(ctx, conn, table); err != nil {
			return first, err
		}
		if first, err = table.Sample(ctx, conn); err != nil {
			return first, err
		}
		pending += first.Pending
	}
	first.Pending = pending
	return first, nil
}

// checkTable makes the checks of migrate and doctor that Sample leaves out, and that would end a switch.
func checkTable(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	table.OwnSchema = "" // it may not exist yet
	layout, err := table.ReadLayout(ctx, conn)
	if err != nil {
		return err
	}
	return cmp.Or(inspect.CheckLargeObjectsIfAllowed(ctx, conn, table.As(layout)), inspect.CheckMarkerValues(ctx, conn, table.As(layout)))
}

// describeFirstRun reports how many rows the first run would publish, and shows one row as its message, next to the poller's if there is one.
func describeFirstRun(ctx context.Context, conn *pgx.Conn, cfg config.Config, proposal detect.Proposal, report *strings.Builder) (detect.Comparison, error) {
	sample, err := sampleTables(ctx, conn, cfg.Relay.Table)
	if err != nil || postgres.HidesRows(ctx, conn, cfg.Relay.Table.String()) {
		return proposal.Compare(nil), err
	}
	backlog := proposal.Backlog
	if !cfg.Relay.Backfill && (!cfg.Relay.Table.Columns.FollowsRows || !cfg.Relay.PublishPending) {
		sample.Pending = 0
		backlog = nil
	}
	if backlog != nil {
		report.WriteString("\n")
	}
	for _, line := range backlog {
		fmt.Fprintln(report, quote.Line(line))
	}
	fmt.Fprintf(report, "\nRows that the first run would publish at once: %d\n", sample.Pending)
	if sample.Event == nil {
		report.WriteString("The table has no row to show as a message.\n")
		return proposal.Compare(nil), nil
	}
	message := cfg.Relay.Sink(replication.System{Database: conn.Config().Database, Timeline: 1}).Message
	message.Columns = sample.Columns
	previews, err := previewRows(ctx, conn, cfg.Relay.Table.Exact()[0], message, proposal.ComparedIDs())
	comparison := proposal.Compare(previews)
	example := comparison.Example
	if comparison.Pairs > 0 {
		writeMessage(report, "Row "+example.ID+" as "+proposal.PredecessorName()+"'s message in stream "+example.Stream, example.Poller)
		writeMessage(report, "The same row as the relay's message", example.Relay)
	} else {
		writeMessage(report, "Row "+string(sample.Event.ID)+" as a message", previewEvent(message, sample.Event))
	}
	return comparison, err
}

// previewRows returns the messages of the rows by their ids.
func previewRows(ctx context.Context, conn *pgx.Conn, table outbox.Table, message message.Config, ids []string) (map[string]string, error) {
	table.OwnSchema = "" // it may not exist yet
	layout, err := table.ReadLayout(ctx, conn)
	if err != nil {
		return nil, err
	}
	rows, err := table.As(layout).Rows(ctx, conn, ids)
	previews := map[string]string{}
	for id, row := range rows {
		previews[id] = previewEvent(message, &row.Event)
	}
	return previews, err
}

func previewEvent(form message.Config, e *event.Event) string {
	text, rejection := message.Preview(form, e)
	if rejection != nil {
		return "It would be parked: " + rejection.Error()
	}
	return text
}

func writeMessage(report *strings.Builder, title, text string) {
	fmt.Fprintf(report, "\n%s:\n\n", quote.Line(title))
	if head, body, _ := strings.Cut(text, "\n\n"); !utf8.ValidString(body) {
		text = fmt.Sprintf("%s\n\n%.2000q", head, body)
	}
	for line := range strings.SplitSeq(fmt.Sprintf("%.2000s", text), "\n") {
		fmt.Fprintf(report, "    %s\n", quote.Line(line))
	}
}

// warnOfMissingIndex prints the index that the sweep of the first table needs, if it has none.
func warnOfMissingIndex(ctx context.Context, conn *pgx.Conn, table outbox.Table, report *strings.Builder) error {
	table.OwnSchema = "" // it may not exist yet
	layout, err := table.ReadLayout(ctx, conn)
	if err != nil || postgres.HidesRows(ctx, conn, table.String()) {
		return err
	}
	query, err := sweep.Inspect(ctx, conn, table.As(layout))
	if err == nil && !query.Indexed {
		fmt.Fprintf(report, "\nWarning: no index finds the rows that are pending and due. In a large table, rows that fall due or are pending again "+
			"are published late. Create one as the table's owner%s:\n\n    %s;\n", postgres.IndexWarning(layout.Partitioned), quote.Statement(query.CreateIndex()))
	}
	return err
}

// warnOfEmptyBodies reports pending rows without a payload. That is a difference if the poller's messages have one.
func warnOfEmptyBodies(ctx context.Context, conn *pgx.Conn, configured outbox.Table, comparison *detect.Comparison, report *strings.Builder) error {
	tables, err := configured.ToMigrate(ctx, conn)
	for _, table := range tables {
		table.OwnSchema = "" // it may not exist yet
		layout, err := table.ReadLayout(ctx, conn)
		if err != nil {
			return err
		}
		err = inspect.CheckEmptyBodies(ctx, conn, table.As(layout))
		switch warning, isWarning := errors.AsType[*fault.Error](err); {
		case isWarning && comparison.Pairs > 0:
			comparison.Differences = append(comparison.Differences, toAdvice(warning))
		case isWarning:
			writeAdvice(report, toAdvice(warning))
		case err != nil:
			return err
		}
	}
	return err
}

func toAdvice(warning *fault.Error) detect.Advice {
	return detect.Advice{What: warning.What, Steps: []string{warning.Remedy}}
}

// warnOfUniqueKeys names the keys through which a pending row can absorb a later change.
func warnOfUniqueKeys(ctx context.Context, conn *pgx.Conn, configured outbox.Table, report *strings.Builder) error {
	tables, err := configured.ToMigrate(ctx, conn)
	for _, table := range tables {
		err := inspect.CheckUniqueKeys(ctx, conn, table)
		if warning, ok := errors.AsType[*fault.Error](err); ok {
			writeAdvice(report, toAdvice(warning))
		} else if err != nil {
			return err
		}
	}
	return err
}
