package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/sink/streamview"
)

var consumerChecks = []*Check{
	{Kind: problem.ConsumerStuck, Scope: EachSurvey, needs: []string{"nats.stream", "postgres.migrations"}, judge: withEachConsumer(describeStuck)},
	{Kind: problem.ConsumerDeadLetters, Scope: EachSurvey, needs: []string{"nats.stream", "postgres.migrations"}, judge: withEachConsumer(describeDeadLetters)},
	{Kind: problem.ConsumerOverrun, Scope: EachSurvey, needs: []string{"nats.stream", "postgres.migrations"}, judge: withEachConsumer(describeOverrun)},
	{Kind: problem.ConsumerMissing, Scope: EachSurvey, needs: []string{"nats.stream", "postgres.migrations"}, judge: withEachConsumer(describeMissing)},
	{Kind: problem.ConsumerUnmatched, Scope: EachSurvey, needs: []string{"nats.stream", "postgres.migrations"}, applies: facts.Settings.UsesOwnStream,
		judge: withEachConsumer(describeUnmatched)},
}

var errTooManyConsumers = fmt.Errorf("the relay checks at most %d consumers of a stream", streamview.MaxConsumers)

// withEachConsumer returns a judge of the consumers. describe returns nil for one without that problem.
// If only some streams fail, the findings of the others are still reported.
func withEachConsumer(describe func(c streamview.Consumer, name string) *fault.Error) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		consumers, err := f.Consumers(ctx)
		var found []*fault.Error
		for _, c := range consumers.Listed {
			if one := describe(c, facts.NameConsumer(c, consumers.Streams)); one != nil {
				found = append(found, one)
			}
		}
		if err == nil && consumers.Count >= streamview.MaxConsumers && !consumers.IsExact {
			err = errTooManyConsumers
		}
		if err == nil {
			return report(found...), nil
		}
		unread := &fault.Error{What: "the consumers were not checked: " + err.Error(), Remedy: startNATSServers}
		if errors.Is(err, streamview.ErrDenied) {
			unread.Remedy = "allow the user CONSUMER.LIST and STREAM.MSG.GET for each stream that gets events"
		}
		if errors.Is(err, streamview.ErrMayCutLink) {
			unread.Remedy = "see docs/services.md#large-messages-behind-a-leaf-node"
		}
		if errors.Is(err, errTooManyConsumers) {
			unread.What = "some consumers were not checked: " + err.Error()
			unread.Remedy = "as a NATS administrator, delete unused consumers, or watch the unchecked ones with `nats consumer report`"
		}
		result := reportAs(Skipped, problem.NotChecked, unread)
		if len(found) > 0 {
			result.State = Warning
			result.faults = found
		}
		return result, nil
	}
}

func describeStuck(c streamview.Consumer, name string) *fault.Error {
	if c.Stuck == nil {
		return nil
	}
	message := fmt.Sprintf("message %d", c.Stuck.Sequence)
	if c.Stuck.ID != "" {
		message += " (event " + c.Stuck.ID + ")"
	}
	f := &fault.Error{}
	state := "which it hasn't fetched"
	switch {
	case c.Stuck.Paused:
		state = "because it is paused"
		f.Remedy = "resume it with `nats consumer resume` as a NATS administrator, or wait until its pause ends"
	case c.Stuck.Loops:
		state = "which it gets again and again"
	case c.Unacknowledged > 0:
		state = "which it doesn't acknowledge"
	}
	if c.Stuck.AcknowledgesOthers && !c.Stuck.Paused {
		state += ", while it acknowledges others"
	}
	f.What = fmt.Sprintf("consumer %s is stuck at %s since %s, %s; its backlog is %s",
		name, message, figure.Time(c.Stuck.Since), state, humanize.Comma(int64(c.Pending)+int64(c.Unacknowledged)))
	if c.Stuck.MaxAge > 0 {
		addExpiry(f, c)
	}
	if c.Inbox != nil && c.Stuck.InboxID != "" && c.Unacknowledged > 0 && !c.Stuck.Paused {
		addSetAside(f, c)
	}
	return f
}

// addSetAside adds the statement that makes the event a dead letter.
func addSetAside(f *fault.Error, c streamview.Consumer) {
	function := "inbox_set_aside"
	if c.Inbox.Schema != "" {
		function = postgres.Quote(c.Inbox.Schema) + "." + function
	}
	assumption := ""
	if c.Inbox.Name == "" {
		assumption = ". It assumes that the inbox knows the consumer by the durable consumer's name"
	}
	f.SQL = "SELECT " + function + "(" + quote.Literal(cmp.Or(c.Inbox.Name, c.Name)) + ", " + quote.Literal(c.Stuck.InboxID) + ")"
	f.Remedy = cmp.Or(f.Remedy, problem.ConsumerStuck.Remedy) + ". To go on without a deploy, make the event a dead letter, which you must retry later: " +
		"run the following in the consumer's database" + assumption + ": " + f.SQL
}

func describeDeadLetters(c streamview.Consumer, name string) *fault.Error {
	if c.DeadLetters == nil || c.DeadLetters.Count == 0 { // followers alone are being handled, or have a dropped subject
		return nil
	}
	what := "consumer " + name + " has " + english.Plural(c.DeadLetters.Count, "dead letter", "")
	if c.DeadLetters.Followers > 0 {
		what += ", and at its last report had saved " + english.Plural(c.DeadLetters.Followers, "later event", "") + " of the same keys without handling them"
	}
	return &fault.Error{What: what}
}

// nearExpiry is how soon a stuck consumer's event must expire for the remedy to advise a higher age limit. Three days cover a weekend.
// With more time left, that advice would distract from how to free the consumer.
const nearExpiry = 3 * 24 * time.Hour

// addExpiry says when the stream's age limit will remove a stuck consumer's events.
func addExpiry(f *fault.Error, c streamview.Consumer) {
	expiry := c.Stuck.Stored.Add(c.Stuck.MaxAge)
	f.What += fmt.Sprintf(". Its unhandled events expire at the stream's age limit of %s, the next one at %s",
		figure.Span(c.Stuck.MaxAge), figure.Time(expiry))
	if time.Until(expiry) < nearExpiry {
		f.Remedy = cmp.Or(f.Remedy, problem.ConsumerStuck.Remedy) + ". " + adviseOnLimit(c.Stream, streamview.AgeLimit)
	}
}

// limitWords has the name of each limit, and the flag of the NATS CLI that raises it.
var limitWords = map[streamview.Limit]struct{ name, flag string }{
	streamview.AgeLimit:     {"age limit", "--max-age=DURATION"},
	streamview.SizeLimit:    {"size limit", "--max-bytes=BYTES"},
	streamview.CountLimit:   {"limit of messages", "--max-msgs=COUNT"},
	streamview.SubjectLimit: {"limit per subject", "--max-msgs-per-subject=COUNT"},
}

// adviseOnLimit returns the remedy for a consumer that is losing events to a limit of the stream: raise the limit, and replay the lost
// events. It can't name the time to replay from, since nothing shows how many messages were already removed.
func adviseOnLimit(stream string, limit streamview.Limit) string {
	words := limitWords[limit]
	return "If that takes too long, first raise the " + words.name + " as a NATS administrator: `" + quote.StreamCommand("edit", stream, words.flag) + "`. " +
		"If events were removed, run `outbox-relay replay --from TIME` as the table's owner once the consumer works, " +
		"with a time well before it fell behind. Only events that still have a row can be replayed, and all consumers get them again"
}

func describeOverrun(c streamview.Consumer, name string) *fault.Error {
	if c.Overrun == nil || c.Stuck != nil && c.Overrun.Limit == streamview.AgeLimit { // describeStuck names the age limit itself
		return nil
	}
	return &fault.Error{
		What: fmt.Sprintf("consumer %s may lose events: the stream's %s removes old messages, and the consumer still needs message %d; its backlog is %s",
			name, limitWords[c.Overrun.Limit].name, c.Overrun.Sequence, humanize.Comma(int64(c.Pending)+int64(c.Unacknowledged))),
		Remedy: problem.ConsumerOverrun.Remedy + ". " + adviseOnLimit(c.Stream, c.Overrun.Limit)}
}

func describeMissing(c streamview.Consumer, name string) *fault.Error {
	switch {
	case !c.Missing:
		return nil
	case !c.HasSettings():
		return &fault.Error{What: "NATS lists consumer " + name + " as missing: the consumer hasn't answered, " +
			"so it isn't known whether it is durable, nor whether it gets the relay's events"}
	}
	return &fault.Error{What: "NATS lists consumer " + name + " as missing: it gets no messages, and its backlog isn't known"}
}

func describeUnmatched(c streamview.Consumer, name string) *fault.Error {
	if !c.IsUnmatched {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("consumer %s gets no new events with this OUTBOX_SUBJECT: its filter %s matches none of their subjects",
		name, quote.Cut(strings.Join(c.Filters(), ", ")))}
}
