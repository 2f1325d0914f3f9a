package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/cli/detect"
	"outbox-relay/internal/config"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

func newInitCommand(std streams) *cobra.Command {
	user := &initUser{std: std, answers: bufio.NewScanner(std.in)}
	cmd := &cobra.Command{
		Use:     "init",
		Short:   "find your outbox table, and print the variables for it",
		Long:    "It only reads. With OUTBOX_NATS_URL, it finds the variables with which the relay sends the same messages as your poller.",
		Example: "outbox-relay init > outbox.env\noutbox-relay init --table billing.outbox --yes > outbox.env",
		Args:    rejectArguments,
		// It changes nothing, so a signal may end the process, even in the middle of a question.
		RunE: func(cmd *cobra.Command, _ []string) error { return proposeConfig(cmd.Context(), user, std) },
	}
	cmd.Flags().StringVar(&user.table, "table", "", "use the table `NAME` instead of searching")
	cmd.Flags().BoolVar(&user.yes, "yes", false, "ask nothing: take safe guesses, or fail with the variable to set")
	return cmd
}

// proposeConfig prints the variables to standard output, but only once the relay's own checks have accepted them.
func proposeConfig(ctx context.Context, user detect.User, std streams) error {
	if _, err := loadEnvFiles(std.err, true); err != nil {
		return err
	}
	conn, err := connectReadOnly(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	var proposal detect.Proposal
	err = retryLocked(ctx, conn, func() (err error) {
		proposal, err = detect.Propose(ctx, conn, user)
		return err
	})
	if err != nil {
		return err
	}
	if len(proposal.Open) > 0 {
		var report strings.Builder
		writeColumns(&report, proposal.Columns)
		_, err := io.WriteString(std.err, report.String())
		return cmp.Or(err, joinQuestions(proposal.Open))
	}
	for _, s := range proposal.Settings {
		if err := os.Setenv(s.Variable, s.Value); err != nil {
			return fmt.Errorf("%s: %w", s.Variable, err)
		}
	}
	cfg, err := readEnvironment(false)
	var file, report strings.Builder
	for _, s := range addGivenVariables(proposal.Settings, cfg.Ignored) {
		value, err := quote.EnvValue(s.Value)
		if err != nil {
			return fmt.Errorf("%s: %w", s.Variable, err)
		}
		fmt.Fprintf(&file, "%s=%s\n", s.Variable, value)
		fmt.Fprintf(&report, "%s=%s\n    %s\n", s.Variable, value, quote.Line(s.Reason))
	}
	if len(cfg.Ignored) > 0 {
		fmt.Fprintf(&report, "\nLeft out, since OUTBOX_STREAM_MODE=any ignores them: %s\n", strings.Join(cfg.Ignored, ", "))
	}
	writeColumns(&report, proposal.Columns)
	var comparison detect.Comparison
	if err == nil {
		var preview strings.Builder
		err = retryLocked(ctx, conn, func() (err error) {
			preview.Reset()
			comparison, err = previewTable(ctx, conn, cfg, proposal, &preview)
			return err
		})
		report.WriteString(preview.String())
		warnings, failure := readers.Check(ctx, conn, cfg.Relay.Table)
		report.WriteString(formatOtherReaders(warnings, failure, ""))
	}
	writeWarnings(&report, proposal.Warnings)
	if _, unwritten := io.WriteString(std.err, report.String()); err != nil || unwritten != nil {
		return cmp.Or(err, unwritten)
	}
	if err := std.printResult(file.String()); err != nil {
		return err
	}
	_, err = io.WriteString(std.err, formatVerdict(proposal, comparison))
	return err
}

// previewTable reports how a relay with the proposed variables would treat the table.
func previewTable(ctx context.Context, conn *pgx.Conn, cfg config.Config, proposal detect.Proposal, report *strings.Builder) (detect.Comparison, error) {
	table := cfg.Relay.Table
	if !proposal.AsIs {
		return detect.Comparison{}, warnOfUniqueKeys(ctx, conn, table, report)
	}
	comparison, err := describeFirstRun(ctx, conn, cfg, proposal, report)
	if err == nil && cfg.Relay.Backfill && !comparison.HasEmptyBody {
		err = warnOfEmptyBodies(ctx, conn, table, &comparison, report)
	}
	if err == nil && table.Columns.FollowsRows {
		err = warnOfMissingIndex(ctx, conn, table, report)
	}
	if err != nil {
		return comparison, err
	}
	return comparison, warnOfUniqueKeys(ctx, conn, table, report)
}

// localVariables matches the URLs, credentials, address and env file, which differ between the users of one file.
var localVariables = regexp.MustCompile(`_(URL|USER|PASSWORD|TOKEN|NKEY|CREDS|CERT|KEY|ADDR|ENV)(_FILE)?$`)

// addGivenVariables adds the user's other variables to the proposed ones.
func addGivenVariables(settings []detect.Setting, ignored []string) []detect.Setting {
	for _, v := range config.Variables() {
		value := strings.TrimSpace(os.Getenv(v.Name))
		isProposed := slices.ContainsFunc(settings, func(s detect.Setting) bool { return s.Variable == v.Name })
		if value != "" && !isProposed && !localVariables.MatchString(v.Name) && !slices.Contains(ignored, v.Name) {
			settings = append(settings, detect.Setting{Variable: v.Name, Value: value, Reason: "as you set it"})
		}
	}
	return settings
}

// connectReadOnly connects with the URL alone: the other variables are incomplete until init has proposed the rest.
func connectReadOnly(ctx context.Context) (*pgx.Conn, error) {
	url, err := config.LoadPostgresURL()
	if err != nil {
		return nil, newConfigError(err)
	}
	return endpoints.ConnectCommandForRows(ctx, url, map[string]string{"application_name": "outbox-relay init", "default_transaction_read_only": "on",
		"lock_timeout": postgres.ShortLockWait, "jit": "off"})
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
	if q.Choices != nil {
		prompt += " (" + strings.Join(q.Choices, " or ") + ")"
	}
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

// retryLocked repeats a read while a table is locked. If it gives up, its error names the locks.
func retryLocked(ctx context.Context, conn *pgx.Conn, read func() error) error {
	err := postgres.RetryLocked(ctx, postgres.CommandLockLimit, read)
	if !postgres.IsLockConflict(err) {
		return err
	}
	locks, _ := inspect.FindLocksInDatabase(ctx, conn) // they only explain the error
	return inspect.ExplainLockConflict(err, locks)
}
