package checks

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

var natsChecks = []*Check{
	{Name: "connection", Scope: EachSurvey, causes: []string{"postgres.variables"}, unread: streamUnread, judge: withFact(pickNATS, describeNATS)},
	{Name: "server_version", needs: []string{"connection"}, judge: withFact(pickNATS, describeNATSVersion)},
	{Name: "tls", needs: []string{"connection"}, judge: withFact(pickNATS, judgeNATSTLS)},
	{Name: "account", needs: []string{"connection"}, judge: judgeAccount},
}

const streamUnread = "the stream could not be read"

func pickNATS(f *facts.Set) facts.Fact[sink.Server] { return f.NATS }

func describeNATS(server sink.Server, _ facts.Settings) Result { return pass("%s", server.URL) }

func describeNATSVersion(server sink.Server, _ facts.Settings) Result {
	return pass("%s, messages up to %s", server.Version, figure.Size(server.MaxPayload))
}

func judgeNATSTLS(server sink.Server, _ facts.Settings) Result {
	if server.TLS != nil {
		return pass("%s, certificate of %s", tls.VersionName(server.TLS.Version), server.TLS.PeerCertificates[0].Subject.CommonName)
	}
	if address, err := url.Parse(server.URL); err == nil && isLocal(address.Hostname()) {
		return pass("none, on this machine")
	}
	return advise(&fault.Error{What: "the connection is not encrypted", Remedy: "use tls:// in OUTBOX_NATS_URL, and set OUTBOX_NATS_CA"})
}

// judgeAccount warns from nine tenths of the account's storage on. The relay's user needn't be allowed to ask for that.
func judgeAccount(ctx context.Context, f *facts.Set) (Result, error) {
	account, err := f.Account(ctx)
	if err != nil {
		return skip("the account's limits can't be read: " + err.Error()), nil
	}
	replicas := f.Settings.Sink().Stream.ExpectedReplicas(account)
	streams, _ := f.Streams(ctx) // the check of the stream reports a failure
	if len(streams) > 0 && streams[0].Err == nil {
		replicas = streams[0].Description.Config.Replicas
	}
	tier, hasTier := sink.Tier(account, replicas)
	if !hasTier {
		return skip(fmt.Sprintf("the account has no limits for streams with %d replicas", replicas)), nil
	}
	full := &fault.Error{What: describeTier(tier), Remedy: route.AdviseFullAccount}
	switch limit := tier.Limits.MaxStore; {
	case limit >= 0 && int64(tier.Store) >= limit:
		return report(full), nil
	case limit > 0 && int64(tier.Store) > limit/10*9:
		return advise(full), nil
	}
	return pass("%s", full.What), nil
}

// describeTier takes a negative limit as none.
func describeTier(tier jetstream.Tier) string {
	text := figure.Size(int64(tier.Store)) + " of storage used, no limit"
	if tier.Limits.MaxStore >= 0 {
		text = fmt.Sprintf("%s of %s of storage used", figure.Size(int64(tier.Store)), figure.Size(tier.Limits.MaxStore))
	}
	if tier.Limits.MaxStreams >= 0 {
		text += fmt.Sprintf(", %d of %d streams", tier.Streams, tier.Limits.MaxStreams)
	}
	return text
}

// streamJudge judges one stream that could be read.
type streamJudge func(context.Context, *facts.Set, sink.Description) (Result, error)

// withOwnStream returns a judge of the relay's own stream. It skips another relay's stream, which no remedy may edit.
func withOwnStream(decide streamJudge) judge {
	return withNamedStream(func(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
		owner, _ := f.Owner(ctx) // without Postgres, only the slot's name shows whose stream it is
		_, slot := stream.Owner()
		if stream.Faults.Owner != nil && (owner.SystemID != "" || slot != f.Settings.Relay.Table.Slot) {
			return skip("the stream belongs to another relay"), nil
		}
		return decide(ctx, f, stream)
	})
}

// withNamedStream returns a judge of the stream that OUTBOX_STREAM names, whoever owns it.
func withNamedStream(decide streamJudge) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		streams, err := f.Streams(ctx)
		if err != nil {
			return Result{}, err
		}
		if err := streams[0].Err; err != nil {
			return Result{}, err
		}
		return decide(ctx, f, streams[0].Description)
	}
}

// withEachStream returns a judge for both stream modes. With any, each stream gets a result that begins with its name.
func withEachStream(decide streamJudge) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		if f.Settings.UsesOwnStream() {
			return withOwnStream(decide)(ctx, f)
		}
		routes, _ := f.Routes(ctx) // Streams has the same error
		streams, err := f.Streams(ctx)
		all := skip(noStream)
		for _, name := range routes.Unreadable {
			all.Parts = append(all.Parts, skip(StreamUnreadable).withPrefix(name))
		}
		for _, stream := range streams {
			all.Parts = append(all.Parts, judgeSharedStream(ctx, f, stream, decide).withPrefix(stream.Name))
		}
		return all, err
	}
}

func judgeSharedStream(ctx context.Context, f *facts.Set, stream facts.Stream, decide streamJudge) Result {
	switch {
	case isDeniedByNATS(stream.Err):
		return skip(StreamUnreadable)
	case stream.Err != nil:
		return skip(fault.Of(stream.Err).What)
	}
	result, err := decide(ctx, f, stream.Description)
	if err != nil {
		return skip(fault.Of(err).What)
	}
	return result
}

func (r Result) withPrefix(stream string) Result {
	r.Note = stream + ": " + r.Note
	for i := range r.Findings {
		r.Findings[i].What = stream + ": " + r.Findings[i].What
	}
	return r
}

func isDeniedByNATS(err error) bool { return errors.As(err, new(*sink.DeniedError)) }
