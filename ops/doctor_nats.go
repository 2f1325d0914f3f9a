package ops

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/recovery"
	"outbox-relay/sink"
)

// Names of the checks that are skipped without a connection to NATS, and of those that also need a stream.
var (
	natsChecks   = []string{"server_version", "tls", "account", "stream"}
	streamChecks = []string{"stream_kind", "stream_subjects", "stream_owner", "stream_republish", "stream_retention", "stream_limits", "stream_message_size",
		"stream_durability", "duplicate_window", "may_read", "stream_checkpoint", "row_subjects", "may_publish"}
)

// natsPatience is how long connecting may take, so that a wrong address is reported soon.
const natsPatience = 5 * time.Second

// nats makes the checks of NATS, each of which needs what those before it have found.
func (e *examination) nats(ctx context.Context) {
	if !e.connectNATS(ctx) {
		e.skip("no connection to NATS", slices.Concat(natsChecks, streamChecks)...)
		return
	}
	if e.lacksVariables {
		e.skip(withoutVariables, slices.Concat(natsChecks, streamChecks)...)
		return
	}
	e.checkNATSServer()
	if e.newAdmin().usesAnyStream() {
		e.checkOurStreams(ctx)
		return
	}
	e.checkAccount(ctx, e.Config.Sink(e.system).Stream.Replicas)
	if !e.checkStream(ctx) {
		e.checkFutureStream(ctx)
		return
	}
	e.checkStreamFaults(ctx)
	e.checkRepublish(ctx)
	e.checkStreamLimits()
	e.checkDurability()
	e.ok("duplicate_window", "%s: exactly-once doesn't depend on it", e.stream.Config.Duplicates)
	e.checkPermissions(ctx)
	e.checkStreamCheckpoint(ctx)
}

// checkFutureStream checks the rows against the stream that the first run creates, if checkStream has just found that it can.
func (e *examination) checkFutureStream(ctx context.Context) {
	if e.checks[len(e.checks)-1].State != stateOK {
		e.skip("no stream to check", streamChecks...)
		return
	}
	e.skip("no stream to check", streamChecks[:slices.Index(streamChecks, "row_subjects")]...)
	ours := e.sampleOwnSubjects(ctx)
	e.checkRowSubjects("row_subjects", ours)
	e.checkMayPublish(ctx, ours.samples)
}

// connectNATS connects as the relay does, and reports whether that worked.
func (e *examination) connectNATS(ctx context.Context) bool {
	limited, cancel := context.WithTimeout(ctx, natsPatience)
	defer cancel()
	var err error
	if e.client, err = e.NATS(limited); !e.judge("connection", err) {
		return false
	}
	e.ok("connection", "%s", e.client.Server().URL)
	return true
}

// checkNATSServer reports the version and the encryption. Within this machine a connection needs none.
func (e *examination) checkNATSServer() {
	server := e.client.Server()
	e.ok("server_version", "%s, messages up to %s", server.Version, size(server.MaxPayload))
	address, _ := url.Parse(server.URL)
	switch {
	case server.TLS != nil:
		e.ok("tls", "%s, certificate of %s", tls.VersionName(server.TLS.Version), server.TLS.PeerCertificates[0].Subject.CommonName)
	case address != nil && isLocal(address.Hostname()):
		e.ok("tls", "none, on this machine")
	default:
		e.warn("tls", &fault.Error{What: "the connection is not encrypted", Remedy: "use tls:// in OUTBOX_NATS_URL, and set OUTBOX_NATS_CA"})
	}
}

// checkAccount compares what the account uses with its limits. The relay itself need not know them, and its
// user may not be allowed to ask: then the check is skipped.
func (e *examination) checkAccount(ctx context.Context, replicas int) {
	info, err := e.client.Account(ctx)
	if err != nil {
		e.skip("the account's limits can't be read: "+err.Error(), "account")
		return
	}
	tier, ok := sink.Tier(info, replicas)
	if !ok {
		e.skip(fmt.Sprintf("the account has no limits for streams with %d replicas", replicas), "account")
		return
	}
	used := func(n uint64, limit int64) string {
		if limit < 0 { // -1: unlimited
			return size(int64(n)) + " of storage used, no limit"
		}
		return fmt.Sprintf("%s of %s of storage used", size(int64(n)), size(limit))
	}
	found := used(tier.Store, tier.Limits.MaxStore)
	if tier.Limits.MaxStreams >= 0 {
		found += fmt.Sprintf(", %d of %d streams", tier.Streams, tier.Limits.MaxStreams)
	}
	f := &fault.Error{What: found, Remedy: "raise the account's limits, or let streams hold less: a full account accepts no events"}
	// From nine tenths of the storage on, it is a warning.
	switch full := tier.Limits.MaxStore >= 0 && int64(tier.Store) >= tier.Limits.MaxStore; {
	case full:
		e.add("account", stateFault, f)
	case tier.Limits.MaxStore > 0 && int64(tier.Store) > tier.Limits.MaxStore/10*9:
		e.warn("account", f)
	default:
		e.ok("account", "%s", found)
	}
}

// checkStream looks for the stream, and reports whether there is one to examine. A missing one is no fault
// if the first run creates it and is allowed to. It is one if a checkpoint says that events are in it.
func (e *examination) checkStream(ctx context.Context) bool {
	owner := e.Config.Sink(e.system).Stream
	// Without the permission to ask, what follows would get no answer and time out.
	if err := e.client.TryInfo(ctx, owner.Name); errors.As(err, new(*sink.DeniedError)) {
		e.add("stream", stateFault, e.grantNATS(err))
		return false
	}
	// known says that a relay has published to this stream before.
	described, err := e.client.Describe(ctx, owner)
	known := e.streams()
	switch {
	case errors.Is(err, sink.ErrNoStream) && owner.Create && !known:
		err := e.client.TryCreate(ctx, owner)
		if errors.As(err, new(*sink.DeniedError)) {
			err = e.grantNATS(err)
		}
		e.check("stream", err, "%s does not exist: the first run creates it", owner.Name)
		return false
	case errors.Is(err, sink.ErrNoStream):
		e.judge("stream", e.ExplainStream(err, known))
		return false
	case !e.judge("stream", err):
		return false
	}
	e.stream = &described
	e.ok("stream", "%s, last sequence %d", described.Stream.Name, described.Stream.Last)
	return true
}

// streams reports whether the checkpoint says that this relay's events are in the stream.
func (e *examination) streams() bool {
	cp := e.checkpoint()
	return cp != nil && cp.Phase == record.Streaming && cp.Stream != route.AnyStream
}

// checkpoint returns the checkpoint; nil: there is none, or it could not be read.
func (e *examination) checkpoint() *record.Checkpoint {
	if e.facts == nil {
		return nil
	}
	return e.facts.Checkpoint
}

// grantNATS makes err a fault whose remedy is the permissions that the relay's user needs, in the notation
// of nats-server's configuration.
func (e *examination) grantNATS(err error) *fault.Error {
	f := fault.Of(err)
	config := e.Config.Sink(e.system)
	api := "$JS.API"
	if config.Domain != "" {
		api = "$JS." + config.Domain + ".API"
	}
	publish := e.publishedSubjects()
	for _, request := range []string{"STREAM.INFO", "STREAM.MSG.GET", "STREAM.CREATE"} {
		if request != "STREAM.CREATE" || config.Stream.Create {
			publish = append(publish, api+"."+request+"."+config.Stream.Name)
		}
	}
	return &fault.Error{What: f.What, Cause: err, Remedy: fmt.Sprintf(`permissions for the relay's user: { publish: { allow: ["%s"] }, subscribe: { allow: ["%s.>"] } }`,
		strings.Join(publish, `", "`), config.InboxPrefix)}
}

// publishedSubjects returns the patterns of the subjects that the relay publishes on.
func (e *examination) publishedSubjects() []string {
	if given := e.Config.Sink(e.system).Stream.Subjects; given != "" || e.stream == nil {
		return strings.Fields(given)
	}
	return slices.Clone(e.stream.Config.Subjects)
}

// checkStreamFaults reports why the relay would refuse the stream, if it would.
func (e *examination) checkStreamFaults(ctx context.Context) {
	faults, config := e.stream.Faults, e.stream.Config
	e.check("stream_kind", faults.Kind, "%s storage, and no setting that adds other messages", strings.ToLower(config.Storage.String()))
	e.inspection = cmp.Or(e.inspection, &inspection{status: &Status{}}) // these finders need no Postgres
	e.inspection.status.Stream.sharedSubject = e.stream.Stream.SharedSubject
	if e.judge("stream_subjects", faults.Subjects) {
		e.report(ctx, "stream_subjects", "%s", strings.Join(config.Subjects, ", "))
	}
	switch {
	case e.system.ID == "":
		e.skip("the owner can't be checked without Postgres", "stream_owner")
	case !e.judge("stream_owner", e.ExplainStream(faults.Owner, e.streams())):
	case !e.stream.Owned:
		e.checkUnownedStream(ctx)
	default:
		e.ok("stream_owner", "created by this relay")
	}
}

// checkUnownedStream reads from the messages whose stream it is, since its metadata names no relay.
func (e *examination) checkUnownedStream(ctx context.Context) {
	owner := e.Config.Sink(e.system).Stream
	last, err := e.client.LastWithOrigin(ctx, e.stream.Stream)
	switch {
	case err != nil:
		e.skip("the stream's metadata names no relay, and its messages can't be read: see may_read", "stream_owner")
	case last == nil:
		e.warn("stream_owner", &fault.Error{What: "neither the stream's metadata nor its last messages name a relay: a second outbox could publish there",
			Remedy: "if no other relay uses the stream, reserve it: " + owner.OwnCommand(), Shell: owner.OwnCommand()})
	case last.Origin == owner.Origin():
		e.ok("stream_owner", "its metadata names no relay; its last event is this relay's")
	case e.checkpoint() != nil || e.judge("stream_owner", e.CheckStreamUnused(ctx, e.stream.Stream)):
		e.warn("stream_owner", &fault.Error{What: fmt.Sprintf("the stream's last event, message %d, is from another outbox", last.Sequence),
			Remedy: "if that outbox is still in use, give each outbox its own stream; or, on both relays, " + route.SetAny})
	}
}

// mapped finds the first part of a republish destination that depends on the message.
var mapped = regexp.MustCompile(`\{\{|\$\d`)

// checkRepublish warns of copies of the events that another stream would take. A copy has all headers of its
// event, so the other stream refuses it unless it has just the sequence that the relay expects of its own.
func (e *examination) checkRepublish(ctx context.Context) {
	republish := e.stream.Config.RePublish
	if republish == nil {
		e.ok("stream_republish", "off")
		return
	}
	pattern := republish.Destination
	if at := mapped.FindStringIndex(pattern); at != nil {
		pattern = pattern[:strings.LastIndex(pattern[:at[0]], ".")+1] + ">"
	}
	takers, err := e.client.Takers(ctx, pattern)
	takers = slices.DeleteFunc(takers, func(name string) bool { return name == e.stream.Stream.Name })
	if err == nil && len(takers) == 0 {
		e.ok("stream_republish", "to %s, which no stream captures", republish.Destination)
		return
	}
	who := "stream " + strings.Join(takers, ", ")
	if err != nil {
		who = "any stream that captures these subjects (the user may not list streams)"
	}
	e.warn("stream_republish", &fault.Error{What: fmt.Sprintf("to %s: %s silently loses events, since a copy has the header Nats-Expected-Last-Sequence", republish.Destination, who),
		Remedy: fmt.Sprintf("remove the subjects from it, and add %s as a source instead: then JetStream removes that header; or %s",
			e.stream.Stream.Name, route.SetAny)})
}

// checkStreamLimits reports what happens to messages after they were stored: when they are removed, and
// what a full stream does.
func (e *examination) checkStreamLimits() {
	c := e.stream.Config
	switch {
	case c.Retention == jetstream.WorkQueuePolicy:
		e.ok("stream_retention", "workqueue: messages are deleted once they are consumed")
	case c.Retention == jetstream.InterestPolicy:
		e.warn("stream_retention", &fault.Error{What: "interest: a consumer that is deleted, or created later, loses the events that it hasn't read",
			Remedy: "use durable consumers without inactive_threshold, and create all of them before the first event"})
	case c.MaxAge > 0:
		e.ok("stream_retention", "limits: messages are deleted after %s", c.MaxAge)
	default:
		e.ok("stream_retention", "%s", strings.ToLower(c.Retention.String()))
	}
	bounded := c.MaxMsgs > 0 || c.MaxBytes > 0 || c.MaxMsgsPerSubject > 0
	switch {
	case bounded && c.Discard == jetstream.DiscardOld:
		e.warn("stream_limits", &fault.Error{What: fmt.Sprintf("%s, discard old: when the stream is full, the oldest events are deleted, consumed or not", bounds(c)),
			Remedy: "raise or remove the limits; or, if every publisher can wait as the relay does, let the stream refuse new events instead (discard new)"})
	case (c.MaxMsgs > 0 || c.MaxBytes > 0) && c.Retention == jetstream.LimitsPolicy && c.MaxAge == 0:
		e.warn("stream_limits", &fault.Error{What: fmt.Sprintf("%s, discard new, and no age limit: once the stream is full, the relay waits until you make room", bounds(c)),
			Remedy: "watch its size; or set an age limit that is longer than any consumer's outage, since it also deletes unread events"})
	case bounded:
		e.ok("stream_limits", "%s, discard new: when the stream is full, the relay waits", bounds(c))
	default:
		e.ok("stream_limits", "no limit on messages or bytes")
	}
	e.checkMessageSize()
}

// bounds names the limits that the stream has.
func bounds(c jetstream.StreamConfig) string {
	var all []string
	add := func(what string, n int64) {
		if n > 0 {
			all = append(all, fmt.Sprintf("at most %s %s", grouped(n), what))
		}
	}
	add("messages", c.MaxMsgs)
	add("bytes", c.MaxBytes)
	add("messages per subject", c.MaxMsgsPerSubject)
	return strings.Join(all, ", ")
}

// checkMessageSize reports the largest message that can be stored: the smaller one of the server's limit
// and the stream's.
func (e *examination) checkMessageSize() {
	limit, own := e.client.Server().MaxPayload, int64(e.stream.Stream.MaxMsgSize)
	if own > 0 && own < limit {
		e.warn("stream_message_size", &fault.Error{What: fmt.Sprintf("%s, less than the server's %s: larger events are parked", size(own), size(limit)),
			Remedy: "if events can be larger, remove the stream's own limit", Shell: quote.StreamCommand("edit", e.stream.Stream.Name, "--force --max-msg-size=-1")})
		return
	}
	e.ok("stream_message_size", "%s, the server's max_payload: larger events are parked", size(limit))
}

// checkDurability reports when an acknowledged message is safe. With one replica that depends on the
// server's sync_interval, which clients can't see.
func (e *examination) checkDurability() {
	replicas := e.stream.Config.Replicas
	const unseen = "clients can't see the server's sync_interval (2 minutes by default)"
	switch {
	case e.stream.Config.Storage == jetstream.MemoryStorage, e.stream.Config.PersistMode == jetstream.AsyncPersistMode:
		e.warn("stream_durability", &fault.Error{What: "it acknowledges messages that are only in memory: a restart or crash of its servers loses them",
			Remedy: "use file storage with the default persist_mode; or keep the rows, and run `outbox-relay replay` after such a loss"})
	case replicas > 1:
		e.ok("stream_durability", "%d replicas", replicas)
	case e.Config.ConfirmDelay > 0:
		e.ok("stream_durability", "1 replica, and LSNs are confirmed to the slot %s later; %s", e.Config.ConfirmDelay, unseen)
	default:
		f := &fault.Error{What: "1 replica: a power cut at the NATS server can lose messages that it has acknowledged but not synced; " + unseen,
			Remedy: "set sync_interval: always on the server, or make OUTBOX_CONFIRM_DELAY longer than sync_interval, or use more replicas"}
		if e.newAdmin().usesAnyStream() {
			f.Remedy = "set sync_interval: always on the server, or use more replicas"
		}
		if e.client.Server().Cluster != "" {
			f.Shell = quote.StreamCommand("edit", e.stream.Stream.Name, "--force --replicas=3")
		}
		e.warn("stream_durability", f)
	}
}

// checkPermissions checks that the user may publish the events, and read a message.
func (e *examination) checkPermissions(ctx context.Context) {
	if e.stream.Faults.Kind != nil || e.stream.Faults.Subjects != nil {
		e.skip("the stream can't take the relay's messages", "row_subjects", "may_publish")
	} else {
		ours := e.sampleOwnSubjects(ctx)
		e.checkRowSubjects("row_subjects", ours)
		e.checkMayPublish(ctx, ours.samples)
	}
	if err := e.client.TryRead(ctx, e.stream.Stream); err != nil {
		e.add("may_read", stateFault, e.grantNATS(err))
		return
	}
	e.ok("may_read", "messages, from the stream's leader")
}

// checkStreamCheckpoint asks whether the stream has what the checkpoint says, by the decision that a start
// of the relay would make. That is asked without the stream first: a fault of the checkpoint alone is
// reported by the check checkpoint.
func (e *examination) checkStreamCheckpoint(ctx context.Context) {
	if e.checkpoint() == nil {
		e.skip("no checkpoint to compare the stream with", "stream_checkpoint")
		return
	}
	if _, err := recovery.Decide(ofPostgres(*e.facts)); err != nil {
		e.skip("the check of the checkpoint failed", "stream_checkpoint")
		return
	}
	err := e.AddStream(ctx, e.facts)
	var plan recovery.Plan
	if err == nil {
		plan, err = recovery.Decide(*e.facts)
	}
	if err == nil && plan.Forgotten != "" {
		err = &fault.Error{What: plan.Forgotten, Remedy: problem.StreamMismatch.Remedy}
	}
	e.check("stream_checkpoint", err, "the stream has, or had, the checkpoint's message")
}
