package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/config"
	"outbox-relay/ops"
	"outbox-relay/outbox"
)

// parse reads flags, which may come before, between and after the other arguments, and returns the others.
// Package flag stops at the first argument that is no flag, so parse continues behind each of these. Flags
// have no usage texts: the program's usage has them all.
func parse(args []string, define func(*flag.FlagSet)) (others []string, err error) {
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	define(flags)
	for {
		if err := flags.Parse(args); err != nil {
			return nil, err
		}
		if args = flags.Args(); len(args) == 0 {
			return others, nil
		}
		others, args = append(others, args[0]), args[1:]
	}
}

// parseOnly is parse for a command that takes flags only.
func parseOnly(args []string, define func(*flag.FlagSet)) error {
	others, err := parse(args, define)
	if err == nil && len(others) > 0 {
		err = fmt.Errorf("unknown argument %q", others[0])
	}
	return err
}

// plain parses a command that takes no arguments at all.
func plain(do action) func([]string) (action, error) {
	return func(args []string) (action, error) { return do, parseOnly(args, func(*flag.FlagSet) {}) }
}

// parseMigrate also takes --print, with which nothing connects to the database.
func parseMigrate(args []string) (action, error) {
	show, partitioned := false, false
	var roles outbox.Roles
	err := parseOnly(args, func(f *flag.FlagSet) {
		f.BoolVar(&show, "print", false, "")
		f.BoolVar(&partitioned, "partitioned", false, "")
		f.StringVar(&roles.Relay, "grant-relay", "", "")
		f.StringVar(&roles.Writer, "grant-writer", "", "")
	})
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		if show {
			return printMigrations(cfg, partitioned, roles, std)
		}
		return migrate(ctx, cfg, partitioned, roles, std)
	}, offline: show}, err
}

func parseStatus(args []string) (action, error) {
	asJSON := false
	err := parseOnly(args, func(f *flag.FlagSet) { f.BoolVar(&asJSON, "json", false, "") })
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return admin(cfg, std).Status(ctx, asJSON)
	}}, err
}

func parseDoctor(args []string) (action, error) {
	asJSON := false
	err := parseOnly(args, func(f *flag.FlagSet) { f.BoolVar(&asJSON, "json", false, "") })
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return ops.Doctor{Config: cfg.Relay, Migrate: target(cfg.Relay.Table), Out: std.out}.Run(ctx, asJSON)
	}}, err
}

// parseRetry wants either ids or --all, so that a script whose list of ids is empty does not retry every
// row.
func parseRetry(args []string) (action, error) {
	all := false
	ids, err := parse(args, func(f *flag.FlagSet) { f.BoolVar(&all, "all", false, "") })
	if err == nil && all == (len(ids) > 0) {
		err = errors.New("pass either ids or --all")
	}
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		if all {
			return admin(cfg, std).RetryEvery(ctx)
		}
		return admin(cfg, std).RetryRows(ctx, ids)
	}}, err
}

// parsePark takes an id; all words behind it are the reason. Package flag can't read these: a word of the
// reason may begin with a hyphen.
func parsePark(args []string) (action, error) {
	if len(args) > 0 && slices.Contains([]string{"-h", "-help", "--help"}, args[0]) {
		return action{}, flag.ErrHelp
	}
	const gone = "--gone" // may stand anywhere
	alsoGone := slices.Contains(args, gone)
	args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return arg == gone })
	if len(args) == 0 || args[0] == "" || args[0][0] == '-' {
		return action{}, errors.New("pass an id and optionally a reason")
	}
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return admin(cfg, std).Park(ctx, args[0], strings.Join(args[1:], " "), alsoGone)
	}}, nil
}

// parseReplay only reads the flags. ops.Admin.Replay checks which of them make sense together.
func parseReplay(args []string) (action, error) {
	var r ops.Replay
	err := parseOnly(args, func(f *flag.FlagSet) {
		f.Func("from", "", timeFlag(&r.From))
		f.Func("to", "", timeFlag(&r.To))
		f.StringVar(&r.AggregateType, "aggregate-type", "", "")
		f.StringVar(&r.EventType, "event-type", "", "")
		f.Func("id", "", func(id string) error {
			r.IDs = append(r.IDs, id)
			return nil
		})
		f.StringVar(&r.Run, "run", "", "")
		f.StringVar(&r.Of, "table", "", "")
		f.StringVar(&r.After, "after", "", "")
		f.BoolVar(&r.All, "all", false, "")
		f.BoolVar(&r.DryRun, "dry-run", false, "")
		f.BoolVar(&r.Yes, "yes", false, "")
	})
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return admin(cfg, std).Replay(ctx, r)
	}}, err
}

// timeFlag sets t from a time in RFC 3339, or from a date, which means midnight in UTC.
func timeFlag(t *time.Time) func(string) error {
	return func(text string) (err error) {
		if *t, err = time.Parse(time.RFC3339, text); err == nil {
			return nil
		}
		if *t, err = time.Parse(time.DateOnly, text); err != nil {
			return errors.New("expected a time such as 2026-11-24T15:30:00Z, or a date")
		}
		return nil
	}
}

func parseAdopt(args []string) (action, error) {
	var a ops.Adopt
	err := parseOnly(args, func(f *flag.FlagSet) {
		f.DurationVar(&a.Wait, "wait", time.Minute, "")
		f.BoolVar(&a.IDsKept, "ids-kept", false, "")
		f.BoolVar(&a.DryRun, "dry-run", false, "")
		f.BoolVar(&a.Yes, "yes", false, "")
	})
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		a.Config, a.Log, a.In, a.Out, a.Err = cfg.Relay, logger(cfg.Log, std.err), std.in, std.out, std.err
		return a.Run(ctx)
	}}, err
}

// parseDrop wants the slot's name although the configuration has it: whoever removes a relay confirms by it
// which one.
func parseDrop(args []string) (action, error) {
	force := false
	slots, err := parse(args, func(f *flag.FlagSet) { f.BoolVar(&force, "force", false, "") })
	if err == nil && len(slots) != 1 {
		err = errors.New("pass the slot's name")
	}
	return action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return admin(cfg, std).Drop(ctx, slots[0], force)
	}}, err
}
