package sink

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/natscli"
	"outbox-relay/internal/postgres/lsn"
	"outbox-relay/internal/quote"
	"outbox-relay/sink/window"
)

// StreamConfig names the stream, and says how to create it. Subjects also matters for an existing stream,
// which must cover them, and SystemID and Slot for whose it is.
type StreamConfig struct {
	Name            string
	Create          bool          // create the stream if it doesn't exist
	Subjects        string        // what the messages' subjects match, with * for each column
	Replicas        int           // servers that keep a copy
	MaxAge          time.Duration // of messages; 0: they don't expire
	MaxBytes        int64         // of all messages together; a full stream takes no more. 0: no limit
	DuplicateWindow time.Duration // in which the server ignores a repeated id; the relay doesn't depend on it
	SystemID        string        // owner of the stream: the Postgres cluster
	Slot            string        // and its slot
	Own             string        // variables that give this relay a stream and subjects of its own, for remedies
}

// Metadata keys of a stream that a relay created. They keep two relays from publishing to one stream.
const (
	metaSystem = "outbox-relay.system"
	metaSlot   = "outbox-relay.slot"
)

// Stream is the state of a stream, as its leader reported it.
type Stream struct {
	Name       string
	Domain     string    // of JetStream; empty: the server has none
	Created    time.Time // in microseconds, as Postgres stores it
	Begin      uint64    // sequence of its first message ever, if its configuration says so; otherwise 0
	First      uint64    // everything below this sequence is gone
	Last       uint64    // sequence of its last message
	MaxMsgSize int       // in bytes; -1: the stream has no limit of its own
	Expires    bool      // it takes messages that expire by themselves (allow_msg_ttl)
	Replicated bool      // its leader may be behind for a moment after a change
	Servers    string    // names of those that keep it, the leader first; empty: the server stands alone, or has just created it

	duplicateWindow time.Duration // how long it refuses an id that it has stored
}

// window returns what package window needs to know of the stream.
func (s Stream) window() window.Stream {
	return window.Stream{Name: s.Name, Domain: s.Domain, Created: s.Created, Last: s.Last, Replicated: s.Replicated, Servers: s.Servers}
}

var (
	// ErrStream says that the stream can't keep the promise; only a change of
	// its configuration, or of ours, helps.
	ErrStream = errors.New("the stream cannot be used")
	// ErrNoStream says that the stream is not there, and not to be made.
	ErrNoStream = errors.New("the relay may not create it")
	// ErrNoLeader says that too few of the stream's servers are running, or that they elect a leader.
	ErrNoLeader = errors.New("has no leader: its servers elect one, or too few of them are running")
	// errNoJetStream says that the server, or the account, has JetStream switched off.
	errNoJetStream = errors.New("no JetStream")
	// errGone says that there is no message at a sequence.
	errGone = errors.New("message gone")
)

// OpenStream reads the stream's state from its leader, and checks that the stream can keep the promise. It
// creates the stream if it is missing and owner.Create is set. An ErrStream needs a change of the
// configuration; any other error may pass, and OpenStream itself doesn't wait for that.
func (c *Client) OpenStream(ctx context.Context, owner StreamConfig) (Stream, error) {
	info, err := c.info(ctx, owner.Name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		if !owner.Create {
			return Stream{}, fmt.Errorf("%w: stream %s does not exist: %w", ErrStream, owner.Name, ErrNoStream)
		}
		info, err = c.create(ctx, owner)
	}
	if err != nil {
		return Stream{}, err
	}
	if err := streamFaults(info.Config, owner).First(); err != nil {
		return Stream{}, fmt.Errorf("%w: %w", ErrStream, err)
	}
	return stream(info), nil
}

// stream takes from the leader's answer what the relay uses.
func stream(info *jetstream.StreamInfo) Stream {
	s := Stream{
		Name:       info.Config.Name,
		Domain:     info.Domain,
		Created:    info.Created.UTC().Truncate(time.Microsecond),
		Begin:      info.Config.FirstSeq,
		First:      info.State.FirstSeq,
		Last:       info.State.LastSeq,
		MaxMsgSize: int(info.Config.MaxMsgSize),
		Expires:    info.Config.AllowMsgTTL,
		Replicated: info.Config.Replicas > 1,

		duplicateWindow: info.Config.Duplicates,
	}
	if info.Cluster != nil {
		var others []string
		for _, replica := range info.Cluster.Replicas {
			others = append(others, replica.Name)
		}
		slices.Sort(others)
		s.Servers = strings.Join(append([]string{info.Cluster.Leader}, others...), ", ")
	}
	if s.MaxMsgSize == 0 {
		s.MaxMsgSize = -1
	}
	return s
}

// info asks the stream's leader for its state and configuration. It distinguishes JetStream that is
// disabled from JetStream that doesn't answer for now.
func (c *Client) info(ctx context.Context, name string) (*jetstream.StreamInfo, error) {
	ctx, cancel := c.patient(ctx, false)
	defer cancel()
	s, err := c.js.Stream(ctx, name)
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return nil, err
	case errors.Is(err, jetstream.ErrJetStreamNotEnabled), errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return nil, noJetStream("JetStream is not enabled on the server, or not for the relay's account", ", or enable it for the account")
	case errors.Is(err, nats.ErrNoResponders) && !c.mayHaveJetStream():
		return nil, noJetStream("JetStream is not enabled on the server", "")
	case errors.Is(err, nats.ErrNoResponders):
		return nil, fmt.Errorf("JetStream does not answer (not enabled, not ready, or the wrong OUTBOX_NATS_DOMAIN): %w", err)
	case err != nil:
		return nil, judged(fmt.Errorf("read stream %s: %w", name, err))
	}
	info := s.CachedInfo()
	if info.Config.Replicas > 1 && (info.Cluster == nil || info.Cluster.Leader == "") { // any server answers then, from what it has
		return nil, fmt.Errorf("stream %s %w", name, ErrNoLeader)
	}
	return info, nil
}

// noJetStream returns the error for JetStream that is disabled.
func noJetStream(what, or string) error {
	return fmt.Errorf("%w: %w", ErrStream, &fault.Error{What: what, Remedy: "start nats-server with -js" + or, Shell: "nats-server -js", Cause: errNoJetStream})
}

// mayHaveJetStream reports whether anybody in reach may answer later. Only a single server says for certain
// that JetStream is disabled: in a cluster, or with a domain, another server may have it.
func (c *Client) mayHaveJetStream() bool {
	enabled, _ := c.nc.ConnectedServerJetStream()
	return enabled || c.nc.ConnectedClusterName() != "" || c.config.Domain != ""
}

// StreamFaults says why a stream can't keep the promise. Each part is judged by itself, since doctor
// reports them all; nil: it is fine.
type StreamFaults struct {
	Kind     error // no relay may use such a stream
	Subjects error // it doesn't accept all subjects that may be published
	Owner    error // it belongs to another relay
}

// First returns the fault to correct first; nil: there is none. To add subjects to the stream of another
// relay wouldn't help.
func (f StreamFaults) First() error { return cmp.Or(f.Kind, f.Owner, f.Subjects) }

func streamFaults(config jetstream.StreamConfig, owner StreamConfig) (f StreamFaults) {
	if edit, err := unfit(config); err != nil {
		f.Kind = &fault.Error{What: "stream " + config.Name + " " + err.Error(), Remedy: "change or replace it, or choose another OUTBOX_STREAM",
			Shell: edited(config.Name, edit)}
	}
	if !covered(owner.Subjects, config.Subjects) {
		f.Subjects = &fault.Error{What: fmt.Sprintf("stream %s has subjects %s, which do not cover %s", config.Name, strings.Join(config.Subjects, ", "), owner.Subjects),
			Remedy: "add the missing subject, or change OUTBOX_SUBJECT or OUTBOX_STREAM",
			Shell:  natscli.StreamCommand("edit", config.Name, "--force --subjects="+quote.Shell(strings.Join(append(slices.Clone(config.Subjects), owner.Subjects), ",")))}
	}
	if system, slot := config.Metadata[metaSystem], config.Metadata[metaSlot]; slot != "" && (slot != owner.Slot || system != owner.SystemID) {
		f.Owner = &fault.Error{What: fmt.Sprintf("stream %s belongs to another relay (slot %s of Postgres cluster %s): one stream has one relay", config.Name, slot, system),
			Remedy: "set " + owner.Own, Cause: ErrOwner}
	}
	return f
}

// edited returns a command for a change that `nats stream edit` has no flag for. edit is a jq expression on
// the stream's configuration; empty: the setting can't be changed.
func edited(stream, edit string) string {
	if edit == "" {
		return ""
	}
	file := quote.Shell(stream + ".json")
	return fmt.Sprintf("%s | jq %s > %s && %s", natscli.StreamCommand("info", stream, "--json"), quote.Shell(".config | "+edit), file,
		natscli.StreamCommand("edit", stream, "--force --config="+file))
}

// unfit says why no relay may use a stream of this configuration, and returns the jq expression that
// corrects it; empty: that isn't possible in place.
func unfit(config jetstream.StreamConfig) (edit string, err error) {
	switch {
	case config.Mirror != nil:
		return "", errors.New("is a mirror: nothing can be published to it")
	case len(config.Sources) > 0:
		return "del(.sources)", errors.New("has sources: their messages would break the order")
	case config.SubjectDeleteMarkerTTL > 0:
		return "del(.subject_delete_marker_ttl)", errors.New("writes subject delete markers: they would come between the events")
	case config.AllowMsgCounter:
		return "", errors.New("is a stream of counters: it takes no payload")
	case config.AllowMsgSchedules:
		return "", errors.New("allows message schedules: the server's own messages would come between the events")
	case config.Retention == jetstream.InterestPolicy:
		return `.retention = "limits"`, errors.New("has interest retention: without a consumer it drops messages: use limits or workqueue")
	case config.Storage == jetstream.MemoryStorage:
		return "", errors.New("keeps its messages in memory: a restart of the server would lose them: use file storage")
	case config.DiscardNewPerSubject:
		return "del(.discard_new_per_subject)", errors.New("has discard_new_per_subject: a full subject would stop all others")
	case config.NoAck:
		return "del(.no_ack)", errors.New("has no_ack: the relay would never know what is stored")
	case config.Sealed:
		return "", errors.New("is sealed")
	case config.PersistMode == jetstream.AsyncPersistMode:
		return "", errors.New("persists asynchronously: it acknowledges messages before they are written to disk")
	}
	return "", nil
}

// covered reports whether one of the subjects matches everything that pattern matches. Two subjects that
// only do so together don't count.
func covered(pattern string, subjects []string) bool {
	want := strings.Split(pattern, ".")
	for _, subject := range subjects {
		if covers(strings.Split(subject, "."), want) {
			return true
		}
	}
	return false
}

// covers reports whether the subject, split at its dots, matches everything that want matches.
func covers(subject, want []string) bool {
	for i, token := range subject {
		switch {
		case token == ">":
			return len(want) > i
		case i >= len(want) || want[i] == ">":
			return false
		case token != "*" && token != want[i]:
			return false
		}
	}
	return len(subject) == len(want)
}

// requestTimeout bounds each request to JetStream's API: see patient.
const requestTimeout = 5 * time.Second

const (
	tailReaders = 32      // messages that tail asks for at the same time, at most
	tailBytes   = 4 << 20 // that their answers may have together, since a server cuts a connection that is slow to take them
	tailBlock   = 8 << 10 // messages that it holds before it drops those of others
)

// tail reads the ids of the messages behind the sequence after, up to the stream's last one. It asks the
// leader, since a direct get may be answered by a replica that is behind.
//
// If a purge has removed many messages at the beginning, it lists only the last limit+1 of them: that is
// already more than limit events can account for.
//
// A message that has gone since the tail was last read is listed as it was. So a session that ends with
// ErrUnmatched leaves what it has seen to the next one, even if a consumer is quick.
//
// If the stream has forgotten its end since s was read, the error is window.ErrForgotten: no event was stored and
// consumed there.
func (c *Client) tail(ctx context.Context, s Stream, after uint64, limit int) ([]window.Message, error) {
	if first := min(s.First, s.Last+1); first > after+1+uint64(limit+1) {
		after = first - 1 - uint64(limit+1)
	}
	var tail []window.Message
	gone := false // the last message
	for ; after < s.Last; after = min(after+tailBlock, s.Last) {
		block, err := c.block(ctx, s, after, min(after+tailBlock, s.Last))
		if err != nil {
			return nil, err
		}
		for _, m := range block {
			tail, gone = window.Append(tail, c.seen.recall(s.Created, m)), m.Gone
		}
	}
	if gone {
		if err := c.checkEnd(ctx, s); err != nil {
			return nil, err
		}
	}
	c.seen.remember(s.Created, tail)
	return tail, nil
}

// checkEnd checks that the stream still reaches as far as it did.
func (c *Client) checkEnd(ctx context.Context, was Stream) error {
	info, err := c.info(ctx, was.Name)
	if err == nil && info.State.LastSeq < was.Last {
		err = fmt.Errorf("%w: stream %s ends at sequence %d, but had acknowledged %d", window.ErrForgotten, was.Name, info.State.LastSeq, was.Last)
	}
	return err
}

// block reads the messages behind the sequence after, up to last.
func (c *Client) block(ctx context.Context, s Stream, after, last uint64) ([]window.Message, error) {
	block := make([]window.Message, last-after)
	room := semaphore.NewWeighted(tailBytes)
	g, ctx := errgroup.WithContext(ctx)
	for i := range block {
		sequence := after + 1 + uint64(i)
		if sequence < s.First {
			block[i] = window.Message{Sequence: sequence, Gone: true}
			continue
		}
		size := min(max(c.seen.size.Load(), tailBytes/tailReaders), tailBytes)
		if room.Acquire(ctx, size) != nil { // a read has failed
			break
		}
		g.Go(func() (err error) {
			defer room.Release(size)
			block[i], err = c.message(ctx, s.Name, sequence)
			if errors.Is(err, errGone) {
				block[i], err = window.Message{Sequence: sequence, Gone: true}, nil
			}
			return err
		})
	}
	return block, g.Wait()
}

// seen has the tail of the stream as it was last read. Safe for concurrent use.
type seen struct {
	size   atomic.Int64 // bytes of the latest answers to reads of messages, about; 0: there was none
	mu     sync.Mutex   // guards the fields below
	stream time.Time    // creation time of the stream that it is from
	tail   []window.Message
}

// recall returns the message as it was when the tail was last read, if it has gone since.
func (s *seen) recall(stream time.Time, m window.Message) window.Message {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := window.At(s.tail, m.Sequence)
	if !m.Gone || !s.stream.Equal(stream) || was == nil {
		return m
	}
	known := *was // or it is one of those before
	known.Sequence, known.Before = m.Sequence, 0
	return known
}

// remember keeps the tail for the next time.
func (s *seen) remember(stream time.Time, tail []window.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stream, s.tail = stream, slices.Clone(tail)
}

// Gone reports whether the error says that there is no message at the sequence.
func Gone(err error) bool { return errors.Is(err, errGone) }

// MessageID reads the id of the message at a sequence from the stream's leader. It is empty if the message
// has none. If the message is gone, Gone is true for the error.
func (c *Client) MessageID(ctx context.Context, stream string, sequence uint64) (string, error) {
	m, err := c.message(ctx, stream, sequence)
	return m.ID, err
}

// message reads the message at a sequence from the stream's leader. If it is gone, the error is errGone.
//
// The relay's messages have Outbox-Position. So a message without it, on a subject that the relay doesn't
// use, is another publisher's, even if its id is that of an event. One with it may be from before a change
// of OUTBOX_SUBJECT.
func (c *Client) message(ctx context.Context, stream string, sequence uint64) (m window.Message, err error) {
	ctx, cancel := c.patient(ctx, true)
	defer cancel()
	reply, err := c.nc.RequestWithContext(ctx, c.api+"STREAM.MSG.GET."+stream, fmt.Appendf(nil, `{"seq":%d}`, sequence))
	if err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	c.seen.size.Store(max(int64(len(reply.Data)), c.seen.size.Load()*7/8))
	var answer struct {
		Error   *jetstream.APIError `json:"error"`
		Message struct {
			Subject string `json:"subject"`
			Headers string `json:"hdrs"` // base64
			Data    []byte `json:"data"`
		} `json:"message"`
	}
	if err := json.Unmarshal(reply.Data, &answer); err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	switch {
	case answer.Error != nil && answer.Error.ErrorCode == jetstream.JSErrCodeMessageNotFound:
		return m, errGone
	case answer.Error != nil:
		return m, judged(fmt.Errorf("read message %d of stream %s: %w", sequence, stream, answer.Error))
	}
	block, err := base64.StdEncoding.DecodeString(answer.Message.Headers)
	if err != nil {
		return m, fmt.Errorf("read message %d of stream %s: %w", sequence, stream, err)
	}
	headers := parseHeaders(block)
	m = window.Message{Sequence: sequence, ID: cmp.Or(headers.Get(natsID), headers.Get(outboxID)), Payload: window.DigestOf(answer.Message.Data)}
	position := headers.Get("Outbox-Position")
	if position == "" && !covered(answer.Message.Subject, []string{c.config.Stream.Subjects}) {
		m.Other = answer.Message.Subject
	}
	m.Timeline, m.Commit = parsePosition(position)
	return m, nil
}

// parsePosition reads the timeline and the commit LSN from Outbox-Position (see builder.position); zero: there is none.
func parsePosition(position string) (timeline int32, commit pglogrepl.LSN) {
	first, rest, _ := strings.Cut(position, "/")
	number, err := strconv.ParseInt(first, 10, 32)
	commit, bad := lsn.Parse(rest[:max(strings.LastIndexByte(rest, '/'), 0)])
	if err != nil || bad != nil {
		return 0, 0
	}
	return int32(number), commit
}

// parseHeaders reads a block of headers, as the publisher sent it.
func parseHeaders(block []byte) textproto.MIMEHeader {
	_, lines, _ := bytes.Cut(block, []byte("\r\n")) // behind NATS/1.0
	headers, _ := textproto.NewReader(bufio.NewReader(bytes.NewReader(lines))).ReadMIMEHeader()
	return headers
}
