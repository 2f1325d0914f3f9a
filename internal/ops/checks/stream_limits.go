package checks

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/dustin/go-humanize"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/sink"
	"outbox-relay/sink/streamview"
)

// limitChecks say what becomes of messages once they are stored, and when a stream takes no more.
var limitChecks = []*Check{
	{Name: "stream_retention", needs: []string{"stream"}, judge: withEachStream(judgeRetention)},
	{Name: "stream_limits", needs: []string{"stream"}, judge: withEachStream(judgeStreamLimits)},
	{Name: "stream_message_size", needs: []string{"stream"}, judge: withEachStream(judgeMessageSize)},
	{Name: "stream_durability", needs: []string{"stream"}, judge: withEachStream(judgeDurability)},
	{Name: "duplicate_window", needs: []string{"stream"}, judge: withEachStream(judgeDuplicateWindow)},
	{Kind: problem.StreamSettings, Scope: EachSurvey, needs: []string{"stream"}, applies: facts.Settings.UsesOwnStream, unread: streamUnread,
		judge: withOwnStream(judgeStreamSettings)},
}

func judgeRetention(_ context.Context, _ *facts.Set, stream sink.Description) (Result, error) {
	switch c := stream.Config; {
	case c.Retention == jetstream.WorkQueuePolicy:
		return pass("workqueue: messages are deleted once they are consumed"), nil
	case c.Retention == jetstream.InterestPolicy:
		return advise(&fault.Error{What: "interest: a consumer that is deleted, or created later, loses the events that it hasn't read",
			Remedy: "use durable consumers without inactive_threshold, and create all of them before the first event"}), nil
	case c.MaxAge > 0:
		return pass("limits: messages are deleted after %s", c.MaxAge), nil
	}
	return pass("limits"), nil
}

func judgeStreamLimits(_ context.Context, _ *facts.Set, stream sink.Description) (Result, error) {
	c := stream.Config
	limits := describeLimits(c)
	switch {
	case limits == "":
		return pass("no limit on messages or bytes"), nil
	case c.Discard == jetstream.DiscardOld:
		return advise(&fault.Error{What: limits + ", discard old: when the stream is full, the oldest events are deleted, consumed or not",
			Remedy: "raise or remove the limits; or, if every publisher can wait as the relay does, let the stream refuse new events instead (discard new)"}), nil
	case (c.MaxMsgs > 0 || c.MaxBytes > 0) && c.Retention == jetstream.LimitsPolicy && c.MaxAge == 0:
		return advise(&fault.Error{What: limits + ", discard new, and no age limit: once the stream is full, the relay waits until you make room",
			Remedy: "watch its size; or set an age limit that is longer than any consumer's outage, since it also deletes unread events"}), nil
	}
	return pass("%s, discard new: when the stream is full, the relay waits", limits), nil
}

func describeLimits(c jetstream.StreamConfig) string {
	var all []string
	add := func(unit string, n int64) {
		if n > 0 {
			all = append(all, fmt.Sprintf("at most %s %s", humanize.Comma(n), unit))
		}
	}
	add("messages", c.MaxMsgs)
	add("bytes", c.MaxBytes)
	add("messages per subject", c.MaxMsgsPerSubject)
	return strings.Join(all, ", ")
}

func judgeMessageSize(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	server, err := f.NATS(ctx)
	own := int64(stream.Stream.MaxMsgSize)
	if own <= 0 || own >= server.MaxPayload {
		return pass("%s, the server's max_payload: larger events are parked", figure.Size(server.MaxPayload)), err
	}
	return advise(&fault.Error{What: fmt.Sprintf("%s, less than the server's %s: larger events are parked", figure.Size(own), figure.Size(server.MaxPayload)),
		Remedy: "if events can be larger, remove the stream's own limit as a NATS administrator",
		Shell:  quote.StreamCommand("edit", stream.Config.Name, "--force --max-msg-size=-1")}), err
}

// judgeDurability says when an acknowledged message is safe.
func judgeDurability(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	const unseen = "clients can't see the server's sync_interval (2 minutes by default)"
	switch c := stream.Config; {
	case c.Storage == jetstream.MemoryStorage, c.PersistMode == jetstream.AsyncPersistMode:
		return advise(&fault.Error{What: "it acknowledges messages that are only in memory: a restart or crash of its servers loses them",
			Remedy: "NATS can't change that in place: move to a new stream with file storage and the default persist_mode; " +
				"or keep the rows, and after such a loss publish them with " + fault.Replay}), nil
	case c.Replicas > 1:
		return pass("%d replicas", c.Replicas), nil
	case f.Settings.Relay.ConfirmDelay > 0:
		return pass("1 replica, and LSNs are confirmed to the slot %s later; %s", f.Settings.Relay.ConfirmDelay, unseen), nil
	}
	server, err := f.NATS(ctx)
	if server.Cluster == "" && isCoveredByRefill(f.Settings, stream.Config) {
		return pass("1 replica; if a power cut loses messages, the relay sends them again from their rows. " +
			"It can't do that for events of outbox_emit, which have no row"), err
	}
	risk := &fault.Error{What: "1 replica: a power cut at the NATS server can lose messages that it has acknowledged but not synced; " + unseen,
		Remedy: "set sync_interval: always on the server, or make OUTBOX_CONFIRM_DELAY longer than sync_interval, or use more replicas"}
	if f.Settings.UsesAnyStream() {
		risk.Remedy = "set sync_interval: always on the server, or use more replicas"
	}
	if server.Cluster != "" {
		risk.Shell = quote.StreamCommand("edit", stream.Config.Name, "--force --replicas=3")
		risk.Remedy += ", which a NATS administrator can add"
	}
	risk.Remedy += adviseBackupBeforeClustering(server, stream)
	return advise(risk), err
}

// isCoveredByRefill reports whether the relay can tell which messages a power cut has lost, and keeps the rows to send them again.
func isCoveredByRefill(s facts.Settings, stream jetstream.StreamConfig) bool {
	return s.UsesOwnStream() && s.Relay.Table.Mode != outbox.Delete && streamview.RemovesOldestOnly(stream)
}

// adviseBackupBeforeClustering ends a remedy that asks for more replicas. It is empty if the stream is in a cluster already.
func adviseBackupBeforeClustering(server sink.Server, stream sink.Description) string {
	if server.Cluster != "" && stream.Stream.Servers != "" {
		return ""
	}
	return ". Replicas need a cluster, and a single server deletes its streams when it joins one: " +
		"first stop the relay and other publishers, and as a NATS administrator, back up the stream with `" +
		quote.StreamCommand("backup", stream.Config.Name, "") + " DIRECTORY`; restore it afterwards"
}

// usualDuplicateWindow is the default of NATS, and outlasts a usual restart or failover.
const usualDuplicateWindow = 2 * time.Minute

func judgeDuplicateWindow(_ context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	length := stream.Config.Duplicates
	switch {
	case f.Settings.UsesOwnStream():
		return pass("%s: exactly-once doesn't depend on it", length), nil
	case length >= usualDuplicateWindow:
		return pass("%s: JetStream drops repeats within that time", length), nil
	}
	settings := "duplicate_window"
	if age := stream.Config.MaxAge; age > 0 && age < usualDuplicateWindow {
		settings = "max_age and duplicate_window"
	}
	return advise(&fault.Error{What: fmt.Sprintf("%s: events can repeat after a crash or an outage that takes longer", length),
		Remedy: "raise " + settings + " to 2m or more where the stream is declared, and let consumers drop repeats by ce-id"}), nil
}

// judgeStreamSettings reports a stream that has less than its variables say. A raised limit is no finding: it is the remedy for
// a full stream. There is no command to paste, since restoring a limit deletes messages.
func judgeStreamSettings(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	want := f.Settings.Sink().Stream
	has := stream.Config
	var lacks, flags []string
	var caution string
	if has.Replicas < want.Replicas {
		server, _ := f.NATS(ctx) // the stream was read from it
		caution = adviseBackupBeforeClustering(server, stream)
		lacks = append(lacks, fmt.Sprintf("%d of %d replicas (OUTBOX_STREAM_REPLICAS)", has.Replicas, want.Replicas))
		flags = append(flags, fmt.Sprintf("--replicas=%d", want.Replicas))
	}
	if has.MaxAge < want.MaxAge {
		lacks = append(lacks, describeLimit("age limit", has.MaxAge, want.MaxAge, figure.Span)+" (OUTBOX_STREAM_MAX_AGE)")
		flags = append(flags, fmt.Sprintf("--max-age=%s", want.MaxAge))
		if has.Duplicates > want.MaxAge { // NATS refuses a window that is longer than the age limit
			flags = append(flags, fmt.Sprintf("--dupe-window=%s", want.MaxAge))
		}
	}
	if max(has.MaxBytes, 0) < want.MaxBytes {
		lacks = append(lacks, describeLimit("size limit", has.MaxBytes, want.MaxBytes, figure.Size)+" (OUTBOX_STREAM_MAX_BYTES)")
		flags = append(flags, fmt.Sprintf("--max-bytes=%d --discard=new", want.MaxBytes))
	}
	if len(lacks) == 0 {
		return pass("it has the replicas and limits of its variables"), nil
	}
	return report(&fault.Error{What: "stream " + has.Name + " has " + strings.Join(lacks, ", "),
		Remedy: "if a client declares the stream, stop that (docs/consumer-recipes.md#leave-the-stream-to-the-relay); then, as a NATS administrator, restore the settings with `" +
			quote.StreamCommand("edit", has.Name, strings.Join(flags, " ")) + "`, where a limit deletes the messages beyond it. " +
			"If the stream is right, change the variables" + caution}), nil
}

func describeLimit[T ~int64](name string, has, want T, format func(T) string) string {
	if has <= 0 {
		return fmt.Sprintf("no %s instead of %s", name, format(want))
	}
	return fmt.Sprintf("the %s %s instead of %s", name, format(has), format(want))
}

// judgeRoom reports the streams that take no events at present. That stops all events if no other stream is left.
func judgeRoom(ctx context.Context, f *facts.Set) (Result, error) {
	routes, _ := f.Routes(ctx) // Usages has the same error
	usages, err := f.Usages(ctx)
	if len(usages)+len(routes.Unreadable) == 0 && len(routes.ListOrphans()) > 0 {
		return report(&fault.Error{What: "no stream is left that takes the relay's events", Remedy: describeOrphans(routes)[0].Remedy}), err
	}
	var closed []*fault.Error
	for _, u := range usages {
		switch {
		case u.Err != nil && f.Settings.UsesOwnStream():
			return Result{}, u.Err
		case u.Err != nil && !isDeniedByNATS(u.Err):
			closed = append(closed, describeSilence(u.Name, u.Err))
		case u.Usage.Fault != nil:
			closed = append(closed, fault.Of(u.Usage.Fault))
		}
	}
	if len(closed) == 0 || len(closed) == len(usages)+len(routes.Unreadable) {
		return report(closed...), err
	}
	result := Result{State: Warning}
	for _, one := range closed {
		result.Findings = append(result.Findings, newFinding(problem.EventWaits, warnOfRestart(one)))
	}
	return result, nil
}
