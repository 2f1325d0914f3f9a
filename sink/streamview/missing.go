package streamview

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/seqset"
	"outbox-relay/internal/fault"
)

// MissingSequences says which messages a stream lacks, and which of them its settings may have removed.
type MissingSequences struct {
	Info jetstream.StreamInfo
	// Front has the sequences before the first message. A purge, a limit and the loss of all messages look alike there.
	Front seqset.Set
	// Holes has the missing sequences after the first message. It is empty if the stream may remove any message.
	Holes seqset.Set
	// Removable has the sequences that a consumer, a rollup, or a limit other than the age limit may have removed.
	Removable seqset.Set
}

// RemovesOldestOnly reports whether a stream with this configuration always removes its oldest messages first.
func RemovesOldestOnly(c jetstream.StreamConfig) bool {
	return c.Retention == jetstream.LimitsPolicy && !c.AllowMsgTTL && !ReplacesMessages(c)
}

// ReadMissing asks the leader for the stream's state. It asks for the holes only if their number differs from that of the known ones,
// which may be empty. If they can't be listed, it finds only the one at the stream's end.
func (s *Stream) ReadMissing(ctx context.Context, knownHoles seqset.Set) (MissingSequences, error) {
	info, err := s.Info(ctx)
	c := describeMissing(info)
	count := countHoles(info)
	if err != nil || count == 0 {
		return c, err
	}
	if c.Holes = knownHoles.Minus(c.Front); c.Holes.Count() == count {
		return c, nil
	}
	c.Holes = nil
	if count <= s.countListableHoles(info) {
		if err := s.call(ctx, "STREAM.INFO."+s.Name, `{"deleted_details":true}`, &info); err != nil {
			return c, fault.Wrap(err, "list the deleted messages of stream %s", s.Name)
		}
		c = describeMissing(info)
	}
	if c.Holes.Count() >= countHoles(info) {
		return c, nil
	}
	// The server's list leaves out the sequences after its last block. Source: fileStore.State in nats-server's server/filestore.go.
	end, err := s.FindMissingRun(ctx, info.State.LastSeq)
	c.Holes = c.Holes.Union(end)
	return c, err
}

// FindMissingRun returns the run of missing messages that ends at a sequence. It is empty if the stream has that message, or if
// retention may have removed it.
func (s *Stream) FindMissingRun(ctx context.Context, last uint64) (seqset.Set, error) {
	next, err := s.Next(ctx, last, AnySubject)
	if err != nil || next != nil && next.Sequence == last {
		return nil, err
	}
	first, err := s.FindHole(ctx, last)
	if err != nil || first == 0 {
		return nil, err
	}
	return seqset.Between(first, last), nil
}

func describeMissing(info jetstream.StreamInfo) MissingSequences {
	config := info.Config
	state := info.State
	c := MissingSequences{Info: info, Front: seqset.Between(1, state.LastSeq), Holes: seqset.Of(state.Deleted...)}
	c.Info.State.Deleted = nil
	if state.Msgs > 0 {
		c.Front = seqset.Between(1, state.FirstSeq-1)
	}
	c.Holes = c.Holes.Minus(c.Front)
	switch evicts := config.Discard == jetstream.DiscardOld; {
	case !RemovesOldestOnly(config):
		c.Removable = seqset.Between(1, state.LastSeq)
	case evicts && config.MaxBytes > 0 && state.Msgs > 0:
		c.Removable = c.Front
	case evicts && config.MaxMsgs > 0 && state.LastSeq > uint64(config.MaxMsgs):
		c.Removable = seqset.Between(1, state.LastSeq-uint64(config.MaxMsgs))
	}
	return c
}

// countHoles returns how many messages are missing after the first one. It returns 0 if the stream may remove any message.
func countHoles(info jetstream.StreamInfo) uint64 {
	state := info.State
	if state.Msgs == 0 || !RemovesOldestOnly(info.Config) || state.Msgs > state.LastSeq-state.FirstSeq {
		return 0
	}
	return state.LastSeq - state.FirstSeq + 1 - state.Msgs
}

// countListableHoles returns how many sequences the server may list in one answer. A leaf node's link breaks at an answer above
// max_payload. Within a cluster, the limit only bounds memory, and stays below the 64 MiB at which NATS cuts off a slow client.
func (s *Stream) countListableHoles(info jetstream.StreamInfo) uint64 {
	const bytesPerSequence = 12
	if s.IsOnConnectedServer(info) || IsClustered(&info) && info.Cluster.Name == s.conn.ConnectedClusterName() {
		return 32 << 20 / bytesPerSequence
	}
	return uint64(s.conn.MaxPayload()) / 2 / bytesPerSequence
}

// HasReplicaOnConnectedServer reports whether the connection leads to a server that keeps the stream, alone or in a cluster.
func (s *Stream) HasReplicaOnConnectedServer(info jetstream.StreamInfo) bool {
	if !IsClustered(&info) || info.Cluster.Name != s.conn.ConnectedClusterName() {
		return s.IsOnConnectedServer(info)
	}
	name := s.conn.ConnectedServerName()
	return info.Cluster.Leader == name || slices.ContainsFunc(info.Cluster.Replicas, func(peer *jetstream.PeerInfo) bool { return peer.Name == name })
}

// IsOnConnectedServer reports whether the stream is on a single server, and the connection leads to that very server.
func (s *Stream) IsOnConnectedServer(info jetstream.StreamInfo) bool {
	hasJetStream, _ := s.conn.ConnectedServerJetStream()
	return hasJetStream && !IsClustered(&info) && info.Domain == s.conn.ConnectedDomain()
}
