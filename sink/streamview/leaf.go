package streamview

// A leaf node cuts its link to the hub at any message above max_payload, also at an answer of JetStream. That interrupts all of its
// clients. STREAM.MSG.GET answers in base64, so it exceeds the limit for a message of three quarters of that size. This file decides
// how to read a message without that. Source: processLeafMsgArgs in nats-server's server/leafnode.go.

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// AllowDirectRemedy says how to make every message readable behind a leaf node.
const AllowDirectRemedy = "set allow_direct on the stream, and allow the user DIRECT.GET for it"

// ErrMayCutLink says that a reader from Stream.ProtectingLeafLink has left a message unread.
var ErrMayCutLink = errors.New("the stream may be behind a leaf node, whose link would break at a large message: " + AllowDirectRemedy)

// methodPause is how long a method that has failed isn't tried again. NATS logs each denial, and a leaf node's link can deny by silence.
const methodPause = time.Minute

// rawMethod is a way to read a message without base64.
type rawMethod int

const (
	byDirectGet rawMethod = iota
	byConsumer
	rawMethodCount
)

// Memory is what the readers of one connection know of each stream. The zero value is ready. Safe for concurrent use.
type Memory struct {
	mu      sync.Mutex
	streams map[string]*knownStream
}

type knownStream struct {
	// info is the latest one, without its lists. It is nil until one was read. Guarded by Memory.mu.
	info *jetstream.StreamInfo
	// failedAt is when each method has last failed although the stream was reachable. Guarded by Memory.mu.
	failedAt [rawMethodCount]time.Time
	// consumerTurn has a token while a reader that depends on the temporary consumer uses it.
	consumerTurn chan struct{}
}

// update calls change with what is known of the stream, and returns a copy of the result. change may be nil.
func (m *Memory) update(name string, change func(*knownStream)) knownStream {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.streams == nil {
		m.streams = map[string]*knownStream{}
	}
	if m.streams[name] == nil {
		m.streams[name] = &knownStream{consumerTurn: make(chan struct{}, 1)}
	}
	if change != nil {
		change(m.streams[name])
	}
	return *m.streams[name]
}

// NoteInfo remembers a stream's info, so that reading a message needs no other request.
func (m *Memory) NoteInfo(info jetstream.StreamInfo) {
	info.State.Deleted = nil
	info.State.Subjects = nil
	m.update(info.Config.Name, func(known *knownStream) { known.info = &info })
}

func (s *Stream) known() knownStream { return s.memory.update(s.Name, nil) }

// ProtectingLeafLink returns a reader that returns ErrMayCutLink instead of risking a leaf node's link. Use it for diagnostics.
// Other readers take that risk if nothing else works, since they protect events.
func (s *Stream) ProtectingLeafLink() *Stream {
	protecting := *s
	protecting.protectsLeafLink = true
	return &protecting
}

// mayCrossLeaf reports whether the stream's answers may pass a leaf node's link.
func (s *Stream) mayCrossLeaf(info *jetstream.StreamInfo) bool {
	cluster := s.conn.ConnectedClusterName()
	if IsClustered(info) && cluster != "" {
		return info.Cluster.Name != cluster
	}
	hasJetStream, _ := s.conn.ConnectedServerJetStream()
	return !hasJetStream || info.Domain != s.conn.ConnectedDomain()
}

// mayUseGateway reports whether another cluster's stream may be reached through a super-cluster's gateway, which has no such limit.
// A client can't tell that from a cluster of leaf nodes that shares the hub's domain. A direct get does no harm in either case.
func (s *Stream) mayUseGateway(info *jetstream.StreamInfo) bool {
	return s.conn.ConnectedClusterName() != "" && info.Domain == s.conn.ConnectedDomain()
}

// fitsInBase64 reports whether an answer with so many stored bytes stays below max_payload.
func (s *Stream) fitsInBase64(bytes uint64) bool {
	const envelope = 2 * maxSubjectBytes
	return bytes/3*4+envelope <= uint64(s.conn.MaxPayload())
}

// maxSubjectBytes is the default of nats-server's max_control_line, which limits a subject.
const maxSubjectBytes = 4096

// mayCutLink reports whether the stream may have a message that the leader's answer can't bring here.
func (s *Stream) mayCutLink(info *jetstream.StreamInfo) bool {
	if info == nil || !s.mayCrossLeaf(info) {
		return false
	}
	limit := info.Config.MaxMsgSize
	return limit <= 0 || !s.fitsInBase64(uint64(limit))
}

// listRawMethods returns the methods that are worth a try, the best first. It is empty if none is needed.
func (s *Stream) listRawMethods(known knownStream) (methods []rawMethod) {
	if !s.mayCutLink(known.info) {
		return nil
	}
	config := known.info.Config
	isPossible := [rawMethodCount]bool{
		byDirectGet: config.AllowDirect,
		// With another retention, a consumer changes which messages the stream keeps.
		byConsumer: config.Retention == jetstream.LimitsPolicy && !s.createsNoConsumer && !s.mayUseGateway(known.info),
	}
	for method := range rawMethodCount {
		if isPossible[method] && time.Since(known.failedAt[method]) > methodPause {
			methods = append(methods, method)
		}
	}
	return methods
}

// dependsOnConsumer reports whether the temporary consumer is the only safe way to read the stream's messages.
func (s *Stream) dependsOnConsumer() bool {
	methods := s.listRawMethods(s.known())
	return len(methods) > 0 && methods[0] == byConsumer
}

// ReadRaw returns the message at a sequence, if the leader's answer could cut a leaf node's link, and there is another way to read it.
// If the result is nil, the caller asks the leader.
func (s *Stream) ReadRaw(ctx context.Context, sequence uint64) (*Message, error) {
	return s.readRaw(ctx, query{Sequence: sequence})
}

// readRaw returns nil if the leader must be asked. That includes a message that wasn't found, since any replica may have answered,
// and a replica can lag. The leader's answer is then small, too.
func (s *Stream) readRaw(ctx context.Context, q query) (*Message, error) {
	if s.known().info == nil {
		if _, err := s.Info(ctx); err != nil && !errors.Is(err, ErrDenied) {
			return nil, err
		}
	}
	for _, method := range s.listRawMethods(s.known()) {
		read := s.getDirectly
		if method == byConsumer {
			read = s.getByConsumer
		}
		m, err := read(ctx, q)
		if err == nil || ctx.Err() != nil {
			return m, err
		}
		if _, err := s.Info(ctx); err != nil { // An outage says nothing of the method.
			return nil, err
		}
		s.memory.update(s.Name, func(known *knownStream) { known.failedAt[method] = time.Now() })
	}
	info := s.known().info
	if s.protectsLeafLink && s.mayCutLink(info) && !s.mayUseGateway(info) && !s.fitsInBase64(info.State.Bytes) {
		return nil, ErrMayCutLink
	}
	return nil, nil
}

// ExplainSilence adds the remedy to the error of a request to the leader whose answer may have cut a leaf node's link.
func (s *Stream) ExplainSilence(err error) error {
	known := s.known()
	if !errors.Is(err, context.DeadlineExceeded) || !s.mayCutLink(known.info) || len(s.listRawMethods(known)) > 0 {
		return err
	}
	return fmt.Errorf("%w (if the message is too large for a leaf node's link, %s)", err, AllowDirectRemedy)
}
