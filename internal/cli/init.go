package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/cli/detect"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/internal/store/sweep"
	"outbox-relay/outbox"
	"outbox-relay/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

func newInitCommand(std streams) *cobra.Command {
	user := &initUser{std: std, answers: bufio.NewScanner(std.in)}
	cmd := &cobra.Command{
		Use:   "init",
		Short: "find your outbox table, and print the variables for it",
		Long:  "It only reads.",
		Args:  rejectArguments,
		// It changes nothing, so a signal may end the process, even in the middle of a question.
		RunE: func(cmd *cobra.Command, _ []string) error { return proposeConfig(cmd.Context(), user, std) },
	}
	cmd.Flags().StringVar(&user.table, "table", "", "use the table `NAME` instead of searching")
	cmd.Flags().BoolVar(&user.yes, "yes", false, "ask nothing: take safe guesses, or fail with the variable to set")
	return cmd
}

// proposeConfig prints the variables to standard output, but only once the relay's own checks have accepted them.
func proposeConfig(ctx context.Context, user detect.User, std streams) error {
	conn, err := connectReadOnly(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	proposal, err := detect.Propose(ctx, conn, user)
	if err != nil {
		return err
	}
	if len(proposal.Open) > 0 {
		var report strings.Builder
		writeColumns(&report, proposal.Columns)
		_, err := io.WriteString(std.err, report.String())
		return cmp.Or(err, joinQuestions(proposal.Open))
	}
	var file, report strings.Builder
	for _, s := range proposal.Settings {
		value, err := quote.EnvValue(s.Value)
		if err = cmp.Or(err, os.Setenv(s.Variable, s.Value)); err != nil {
			return fmt.Errorf("%s: %w", s.Variable, err)
		}
		fmt.Fprintf(&file, "%s=%s\n", s.Variable, value)
		fmt.Fprintf(&report, "%s=%s\n    %s\n", s.Variable, value, quote.Line(s.Reason))
	}
	writeColumns(&report, proposal.Columns)
	cfg, err := loadConfig(false)
	if err == nil && proposal.AsIs {
		err = describeFirstRun(ctx, conn, cfg, proposal.Backlog, &report)
	}
	if err == nil && proposal.AsIs && cfg.Relay.Table.Columns.FollowsRows {
		err = warnOfMissingIndex(ctx, conn, cfg.Relay.Table, &report)
	}
	if err == nil {
		err = warnOfUniqueKeys(ctx, conn, cfg.Relay.Table, &report)
	}
	for _, warning := range proposal.Warnings {
		fmt.Fprintf(&report, "\nWarning: %s.\n", quote.Line(warning))
	}
	if _, unwritten := io.WriteString(std.err, report.String()); err != nil || unwritten != nil {
		return cmp.Or(err, unwritten)
	}
	return std.printResult(file.String())
}

// connectReadOnly connects with the URL alone: the other variables are incomplete until init has proposed the rest.
func connectReadOnly(ctx context.Context) (*pgx.Conn, error) {
	url, err := config.LoadPostgresURL()
	if err != nil {
		return nil, newConfigError(err)
	}
	server, err := dsn.Parse(url)
	if err != nil {
		return nil, fmt.Errorf("OUTBOX_POSTGRES_URL %w", err)
	}
	maps.Copy(server.RuntimeParams, map[string]string{"application_name": "outbox-relay init", "default_transaction_read_only": "on",
		"lock_timeout": "10s", "jit": "off"})
	server.DialFunc, server.ConnectTimeout = replication.Dial, cmp.Or(server.ConnectTimeout, replication.ConnectTimeout)
	conn, err := pgx.ConnectConfig(ctx, server)
	if err != nil {
		return nil, relay.ExplainConnect(err)
	}
	if err := postgres.ApplyOutputSettings(ctx, conn); err != nil {
		_ = conn.Close(ctx)
		return nil, relay.ExplainConnect(err)
	}
	return conn, nil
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

// joinQuestions returns an error with a line for each question.
func joinQuestions(open []detect.Question) error {
	var lines []error
	for _, q := range open {
		remedy := "Set " + q.Variable + ", and run init again"
		if q.Safe != "" {
			remedy += "; or pass --yes for " + q.Safe
		}
		lines = append(lines, errors.New(quote.Line("init needs a decision. "+q.Text+" "+remedy)))
	}
	return errors.Join(lines...)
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
	return cmp.Or(inspect.CheckLargeObjects(ctx, conn, table.As(layout)), inspect.CheckMarkerValues(ctx, conn, table.As(layout)))
}

// describeFirstRun reports how many rows the first run would publish, and shows one row as its message.
func describeFirstRun(ctx context.Context, conn *pgx.Conn, cfg config.Config, backlog []string, report *strings.Builder) error {
	sample, err := sampleTables(ctx, conn, cfg.Relay.Table)
	if err != nil {
		return err
	}
	if !cfg.Relay.Backfill && (!cfg.Relay.Table.Columns.FollowsRows || !cfg.Relay.PublishPending) {
		sample.Pending, backlog = 0, nil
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
		return nil
	}
	message := cfg.Relay.Sink(replication.System{Database: conn.Config().Database, Timeline: 1}).Message
	message.Columns = sample.Columns
	text, rejection := sink.Preview(message, sample.Event)
	if rejection != nil {
		text = "It would be parked: " + rejection.Error()
	}
	fmt.Fprintf(report, "\nRow %s as a message:\n\n", quote.Line(string(sample.Event.ID)))
	for line := range strings.SplitSeq(fmt.Sprintf("%.2000s", text), "\n") {
		fmt.Fprintf(report, "    %s\n", quote.Line(line))
	}
	return nil
}

// warnOfMissingIndex prints the index that the sweep of the first table needs, if it has none.
func warnOfMissingIndex(ctx context.Context, conn *pgx.Conn, table outbox.Table, report *strings.Builder) error {
	table.OwnSchema = "" // it may not exist yet
	layout, err := table.ReadLayout(ctx, conn)
	if err != nil {
		return err
	}
	query, err := sweep.Inspect(ctx, conn, table.As(layout))
	if err == nil && !query.Indexed {
		fmt.Fprintf(report, "\nWarning: no index finds the rows that are pending and due. In a large table, rows that fall due or are pending again "+
			"are published late. Create one:\n\n    %s;\n", quote.Statement(query.CreateIndex()))
	}
	return err
}

// warnOfUniqueKeys names the keys through which a pending row can absorb a later change.
func warnOfUniqueKeys(ctx context.Context, conn *pgx.Conn, configured outbox.Table, report *strings.Builder) error {
	tables, err := configured.ToMigrate(ctx, conn)
	for _, table := range tables {
		err := inspect.CheckUniqueKeys(ctx, conn, table)
		if warning, ok := errors.AsType[*fault.Error](err); ok {
			fmt.Fprintf(report, "\nWarning: %s.\n    %s\n", quote.Line(warning.What), quote.Line(warning.Remedy))
		} else if err != nil {
			return err
		}
	}
	return err
}

// initUser answers the questions of package detect from flags, variables and the terminal.
type initUser struct {
	std     streams
	answers *bufio.Scanner
	table   string
	yes     bool
}

func (u *initUser) Given(variable string) string {
	if variable == detect.TableVariable && u.table != "" {
		return u.table
	}
	return strings.TrimSpace(os.Getenv(variable))
}

func (u *initUser) Ask(q detect.Question) string {
	isInteractive := !u.yes && progress.IsTerminal(u.std.in)
	if u.yes || q.Optional && !isInteractive {
		return q.Safe
	}
	prompt := q.Variable
	if q.Safe != "" {
		prompt += " [" + q.Safe + "]"
	}
	for isInteractive {
		if _, err := fmt.Fprintf(u.std.err, "%s\n%s: ", quote.Line(q.Text), quote.Line(prompt)); err != nil || !u.answers.Scan() {
			break
		}
		if answer := cmp.Or(strings.TrimSpace(u.answers.Text()), q.Safe); answer != "" {
			return answer
		}
	}
	return ""
}
