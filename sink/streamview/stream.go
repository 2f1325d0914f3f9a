// Package streamview reads a stream and its consumers for the operator's commands. It acknowledges and removes nothing.
// It parses messages by itself, so that verify can find mistakes of the relay.
package streamview

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/semaphore"

	"outbox-relay/internal/fault"
)

// ErrDenied says that the NATS user lacks a permission.
var ErrDenied = errors.New("NATS denies a permission")

// CallFunc sends a request to the JetStream API, and decodes the answer. It checks a *jetstream.StreamInfo with CheckLeader.
type CallFunc func(ctx context.Context, request, body string, answer any) error

// AskFunc sends a request, and returns its first answer, which can be large.
type AskFunc func(ctx context.Context, request *nats.Msg) (*nats.Msg, error)

// Link is a connection that the caller owns, with the ways to send a request on it.
type Link struct {
	Conn *nats.Conn
	API  string // the prefix of the API's subjects
	Call CallFunc
	Send SendFunc
	Ask  AskFunc
	// Memory belongs to the connection.
	Memory *Memory
}

// Stream reads one stream. Only its requests for single messages are safe for concurrent use.
type Stream struct {
	Name string
	// IgnoresInterest makes a Lookup treat interest retention like any other (OUTBOX_ON_NO_CONSUMER=publish).
	IgnoresInterest bool

	conn *nats.Conn
	api  string // the prefix of the API's subjects
	call CallFunc
	send SendFunc
	ask  AskFunc

	memory            *Memory
	protectsLeafLink  bool // see ProtectingLeafLink
	createsNoConsumer bool // not even to read a message behind a leaf node

	// gets has a token for each request for a message, whose answer can be as large as the server allows. Copies share it.
	gets     *semaphore.Weighted
	parallel int    // how many tokens there are
	origin   Origin // see OfOrigin
	keeps    int    // bytes of a payload that are kept; 0: all

	noConsumer error // why the last attempt to create the temporary consumer failed
}

// New returns a reader of the stream with this name.
func New(link Link, name string) *Stream {
	parallel := min(max(getBytes/max(link.Conn.MaxPayload(), 1), 1), maxGets)
	return &Stream{Name: name, conn: link.Conn, api: link.API, call: link.Call, send: link.Send, ask: link.Ask, memory: link.Memory,
		gets: semaphore.NewWeighted(parallel), parallel: int(parallel)}
}

// Bounds of the requests for messages that are open at once. NATS cuts off a client for which 64 MiB wait.
const (
	maxGets  = 16
	getBytes = 16 << 20
)

// Keeping returns a reader that keeps only so many bytes of each payload, and a few more to end a character.
func (s *Stream) Keeping(bytes int) *Stream {
	brief := *s
	brief.keeps = bytes
	return &brief
}

// newMessage cuts the payload if the reader keeps only its beginning.
func (s *Stream) newMessage(m Message) *Message {
	if s.keeps == 0 {
		return &m
	}
	m.digest = sha256.Sum256(m.Payload)
	if end := s.keeps + 1; len(m.Payload) > end+utf8.UTFMax {
		for end < s.keeps+utf8.UTFMax && !utf8.RuneStart(m.Payload[end]) {
			end++
		}
		m.Payload = bytes.Clone(m.Payload[:end])
	}
	return &m
}

// Info asks the stream's leader for its configuration and state.
func (s *Stream) Info(ctx context.Context) (info jetstream.StreamInfo, err error) {
	err = s.call(ctx, "STREAM.INFO."+s.Name, "", &info)
	if err == nil {
		s.memory.NoteInfo(info)
	}
	if errors.Is(err, ErrNoLeader) {
		return info, err
	}
	return info, fault.Wrap(err, "read stream %s", s.Name)
}

// FirstSequenceKey is in the metadata of a stream that continues the sequence of a deleted one.
const FirstSequenceKey = "outbox-relay.first-sequence"

// FirstSequence returns the sequence of the first message that a stream ever had.
func FirstSequence(config jetstream.StreamConfig) uint64 {
	continued, _ := strconv.ParseUint(config.Metadata[FirstSequenceKey], 10, 64)
	return max(continued, config.FirstSeq, 1)
}

// AnySubject is the filter that matches every message.
const AnySubject = ">"

// Next returns the first message at or after the sequence that matches the filter, or nil.
func (s *Stream) Next(ctx context.Context, sequence uint64, filter string) (*Message, error) {
	return s.getMessage(ctx, query{Sequence: max(sequence, 1), NextOf: filter})
}

// query selects one message: the one at Sequence, the first from there on that matches NextOf, or the last that matches LastOf.
type query struct {
	Sequence uint64 `json:"seq,omitempty"`
	NextOf   string `json:"next_by_subj,omitempty"`
	LastOf   string `json:"last_by_subj,omitempty"`
}

// getMessage reads one message. It returns nil if the leader has none. Behind a leaf node, a message can come from a replica.
func (s *Stream) getMessage(ctx context.Context, q query) (*Message, error) {
	if err := s.gets.Acquire(ctx, 1); err != nil {
		return nil, context.Cause(ctx)
	}
	defer s.gets.Release(1)
	m, err := s.readRaw(ctx, q)
	if m == nil && err == nil {
		m, err = s.askLeader(ctx, q)
	}
	if q.LastOf != "" {
		return m, fault.Wrap(err, "read message by subject of stream %s", s.Name)
	}
	return m, fault.Wrap(err, "read message %d of stream %s", q.Sequence, s.Name)
}

func (s *Stream) askLeader(ctx context.Context, q query) (*Message, error) {
	var answer struct {
		Message struct {
			Subject    string
			Seq        uint64
			Hdrs, Data []byte
			Time       time.Time
		}
	}
	switch err := s.callJSON(ctx, "STREAM.MSG.GET."+s.Name, q, &answer); {
	case errors.Is(err, jetstream.ErrMsgNotFound):
		return nil, nil
	case err != nil:
		return nil, s.ExplainSilence(err)
	}
	m := answer.Message
	header, _ := nats.DecodeHeadersMsg(m.Hdrs) // a message without readable headers is another publisher's
	return s.newMessage(Message{Sequence: m.Seq, Stored: m.Time, Subject: m.Subject, Header: header, Payload: m.Data}), nil
}

func (s *Stream) callJSON(ctx context.Context, request string, body, answer any) error {
	encoded, err := json.Marshal(body)
	if err != nil {
		return err
	}
	return s.call(ctx, request, string(encoded), answer)
}

// Bisect returns the sequence after the last message for which isBefore is true, if all such messages come first.
func (s *Stream) Bisect(ctx context.Context, state jetstream.StreamState, isBefore func(*Message) bool) (uint64, error) {
	low := max(state.FirstSeq, 1)
	high := state.LastSeq + 1
	for low < high {
		middle := low + (high-low)/2
		switch m, err := s.Next(ctx, middle, AnySubject); {
		case err != nil:
			return 0, err
		case m != nil && isBefore(m):
			low = m.Sequence + 1
		default:
			high = middle
		}
	}
	return low, nil
}

// SequenceAt returns the sequence after the last message that was stored before that time.
func (s *Stream) SequenceAt(ctx context.Context, state jetstream.StreamState, at time.Time) (uint64, error) {
	return s.Bisect(ctx, state, func(m *Message) bool { return m.Stored.Before(at) })
}

// Named returns a reader of another stream.
func (s *Stream) Named(name string) *Stream {
	other := *s
	other.Name = name
	return &other
}
