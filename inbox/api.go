package inbox

// This file speaks JetStream's protocol itself. The SQL gets and returns its JSON as it is, so no member of a config is lost. Also,
// nats.go's pulls mistake a message with the header Status and no payload for a status from the server.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox/internal/core"
)

// requestTimeout limits each request to JetStream's API.
const requestTimeout = 5 * time.Second

// maxListedGaps limits the removed messages whose sequences NATS is asked to list. It lists them all in one answer.
const maxListedGaps = 1_000_000

// errNoLeader matches the answer "JetStream system temporarily unavailable".
var errNoLeader = &jetstream.APIError{ErrorCode: 10008}

// natsError is an error of NATS, as opposed to one of Postgres.
type natsError struct{ error }

func (e natsError) Unwrap() error { return e.error }

// streamAPI is JetStream's API for one durable consumer.
type streamAPI struct {
	nc *nats.Conn
	// prefix begins each subject of the API, and ends with a dot.
	prefix  string
	stream  string
	durable string
}

func newStreamAPI(js jetstream.JetStream, stream, durable string) streamAPI {
	options := js.Options()
	prefix := cmp.Or(options.APIPrefix, jetstream.DefaultAPIPrefix)
	if options.Domain != "" {
		prefix = "$JS." + options.Domain + ".API"
	}
	return streamAPI{nc: js.Conn(), prefix: strings.TrimSuffix(prefix, ".") + ".", stream: stream, durable: durable}
}

// request returns the JSON of the answer, or a natsError.
func (a streamAPI) request(ctx context.Context, api string, body []byte) (json.RawMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var answer struct{ Error *jetstream.APIError }
	msg, err := a.nc.RequestWithContext(ctx, a.prefix+api, body)
	if err == nil {
		err = json.Unmarshal(msg.Data, &answer)
	} else if denial := a.nc.LastError(); errors.Is(denial, nats.ErrPermissionViolation) && strings.Contains(denial.Error(), api) {
		err = denial // NATS doesn't answer a request that it denies
	}
	if answer.Error != nil {
		err = answer.Error
	}
	if err != nil {
		return nil, natsError{fmt.Errorf("%s: %w", a.prefix+api, err)}
	}
	return msg.Data, nil
}

// readDurable returns the durable consumer's info, or nil if it doesn't exist.
func (a streamAPI) readDurable(ctx context.Context) (json.RawMessage, error) {
	info, err := a.request(ctx, "CONSUMER.INFO."+a.stream+"."+a.durable, nil)
	if errors.Is(err, jetstream.ErrConsumerNotFound) {
		return nil, nil
	}
	return info, err
}

func (a streamAPI) readStream(ctx context.Context, withGaps bool) (info jetstream.StreamInfo, _ error) {
	raw, err := a.request(ctx, "STREAM.INFO."+a.stream, fmt.Appendf(nil, `{"deleted_details": %t}`, withGaps))
	if err == nil {
		err = json.Unmarshal(raw, &info)
	}
	return info, err
}

// countListableGaps returns how many removed messages NATS may list. A leaf node cuts its link at an answer above max_payload.
func (a streamAPI) countListableGaps(info jetstream.StreamInfo) int {
	if !a.isBehindLeaf(info) {
		return maxListedGaps
	}
	bytesPerGap := len(strconv.FormatUint(info.State.LastSeq, 10)) + 1
	return min(maxListedGaps, int(a.nc.MaxPayload())*7/8/bytesPerGap) // The rest is for the stream's other details, and for new gaps.
}

// isBehindLeaf reports whether the stream is in another domain, or the connected server is a lone one without JetStream.
func (a streamAPI) isBehindLeaf(info jetstream.StreamInfo) bool {
	cluster := a.nc.ConnectedClusterName()
	if cluster != "" && info.Cluster != nil && info.Cluster.Name == cluster {
		return false
	}
	hasJetStream, _ := a.nc.ConnectedServerJetStream()
	return info.Domain != a.nc.ConnectedDomain() || cluster == "" && !hasJetStream
}

// ackRemoved acknowledges the sequences in a range that the stream no longer has. That can't lose an event.
func (a streamAPI) ackRemoved(ctx context.Context, first, last uint64) error {
	info, err := a.readStream(ctx, false)
	if err != nil || info.State.NumDeleted == 0 {
		return err
	}
	if limit := a.countListableGaps(info); info.State.NumDeleted > limit {
		return fmt.Errorf("events wait: the stream has %d removed messages, and only %d fit into an answer of NATS", info.State.NumDeleted, limit)
	}
	info, err = a.readStream(ctx, true)
	for _, sequence := range info.State.Deleted {
		if first <= sequence && sequence <= last {
			err = a.nc.Publish(fmt.Sprintf("$JS.ACK.%s.%s.1.%d.1.0.0", a.stream, a.durable, sequence), answerAck)
		}
	}
	return err
}

// pull asks for messages, which then come on the reply subject.
func (a streamAPI) pull(reply string, pull core.Pull) error {
	body := fmt.Appendf(nil, `{"batch": %d, "expires": %d}`, pull.Count, pull.Expiry.Nanoseconds())
	return a.nc.PublishRequest(a.prefix+"CONSUMER.MSG.NEXT."+a.stream+"."+a.durable, reply, body)
}

// These are the answers to a message.
var (
	answerAck        = []byte("+ACK")
	answerNak        = []byte("-NAK")
	answerInProgress = []byte("+WPI")
)

// answer sends an answer for each message. If one is lost, the message comes again.
func (a streamAPI) answer(messages []core.Message, answer []byte) {
	for _, m := range messages {
		_ = a.nc.Publish(m.Reply, answer)
	}
}

func toState(info *jetstream.ConsumerInfo) core.State {
	return core.State{Newest: info.Delivered.Stream, Deliveries: info.Delivered.Consumer, Floor: info.AckFloor.Stream,
		DeliveryFloor: info.AckFloor.Consumer, Unacknowledged: info.NumAckPending}
}

// toMessage reads a delivery. Its reply subject is $JS.ACK.stream.durable.count.sequence.delivery.time.pending. Newer servers can put
// a domain and an account before the stream.
func toMessage(msg *nats.Msg) (core.Message, error) {
	const oldLength = 9
	tokens := strings.Split(msg.Reply, ".")
	if len(tokens) > oldLength {
		tokens = tokens[2:]
	}
	if len(tokens) < oldLength {
		return core.Message{}, fmt.Errorf("%q is no subject for an ack", msg.Reply)
	}
	sequence, sequenceErr := strconv.ParseUint(tokens[5], 10, 64)
	delivery, deliveryErr := strconv.ParseUint(tokens[6], 10, 64)
	storedAt, timeErr := strconv.ParseInt(tokens[7], 10, 64)
	m := core.Message{Sequence: sequence, Delivery: delivery, StoredAt: storedAt, Subject: msg.Subject, Reply: msg.Reply, Header: msg.Header, Data: msg.Data}
	return m, errors.Join(sequenceErr, deliveryErr, timeErr)
}
