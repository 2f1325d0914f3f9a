package sink

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"outbox-relay/sink/window"
)

// readAnswer returns a stream's answer to a publish. It logs a reply that proves nothing, and returns false: a core subscriber's
// reply, or a stream's answer with neither a sequence nor an error code. The caller then keeps waiting for an answer.
func (c *Client) readAnswer(reply []byte) (window.Ack, bool) {
	a, err := parseAck(reply)
	switch {
	case len(a.Stream) == 0:
		c.reportSubscriber(reply)
		return window.Ack{}, false
	case err != nil:
		c.logServerError(err)
		return window.Ack{}, false
	}
	return a, true
}

// parseAck reads the answer to a publish. The server builds the plain form by hand, and almost every answer
// has it, so it is read in place. Everything else goes through encoding/json. The bytes in the result may
// point into data. If it returns an error, only the Ack's Stream is valid.
func parseAck(data []byte) (window.Ack, error) {
	if a, ok := plainAck(data); ok {
		return a, nil
	}
	var answer struct {
		Error *struct {
			Code        int    `json:"err_code"`
			Description string `json:"description"`
		} `json:"error"`
		Stream    string `json:"stream"`
		Domain    string `json:"domain"`
		Sequence  uint64 `json:"seq"`
		Duplicate bool   `json:"duplicate"`
	}
	if err := json.Unmarshal(data, &answer); err != nil {
		return window.Ack{}, fmt.Errorf("parse the answer to a publish: %w", err)
	}
	a := window.Ack{Stream: []byte(answer.Stream), Domain: []byte(answer.Domain), Sequence: answer.Sequence, Duplicate: answer.Duplicate}
	switch {
	case answer.Error != nil:
		a.Code, a.Text = answer.Error.Code, answer.Error.Description
		if a.Code == 0 {
			return a, fmt.Errorf("parse the answer to a publish: an error without a code: %.200s", data)
		}
	case a.Sequence == 0 && a.Duplicate:
		// The leader has the message's id, but hasn't stored the message, and perhaps never will.
		// nats-server 2.11 and newer send an error code for this, so return the same code.
		// Source: processClusteredInboundMsg in nats-server 2.10.27, server/jetstream_cluster.go.
		return window.Ack{Stream: a.Stream, Code: codeIDInProcess, Text: "it has the message's id and not the message"}, nil
	case a.Sequence == 0:
		return a, fmt.Errorf("parse the answer to a publish: no sequence: %.200s", data)
	}
	return a, nil
}

// isNoResponders reports whether the server says that nobody listens on the subject of a request.
func isNoResponders(reply *nats.Msg) bool {
	return len(reply.Data) == 0 && reply.Header.Get("Status") == "503"
}

// reportSubscriber reports an answer to a publish that no stream has sent.
func (c *Client) reportSubscriber(reply []byte) {
	c.causes.subscriber.Again("a core NATS subscriber replies to events: ignoring its replies", "reply", fmt.Sprintf("%.40s", reply),
		"remedy", "read the events with a JetStream consumer, or stop calling Ack or Respond in the plain subscription")
	c.causes.subscriber.Lapse("no more replies from a core NATS subscriber")
}

var (
	ackStream   = []byte(`{"stream":`)
	ackDomain   = []byte(`"domain":`)
	ackSequence = []byte(`"seq":`)
)

// plainAck reads exactly {"stream":"NAME","domain":"NAME","seq":N}. The domain may be missing, and a blank
// may follow a comma or the last colon, as in older servers. ok is false for every other form, which is no
// error.
//
// Source: nats-server, server/stream.go (pubAck).
func plainAck(data []byte) (window.Ack, bool) {
	rest, ok := bytes.CutPrefix(data, ackStream)
	if !ok {
		return window.Ack{}, false
	}
	stream, rest, ok := cutQuoted(rest)
	if !ok {
		return window.Ack{}, false
	}
	var domain []byte
	if after, has := cutField(rest, ackDomain); has {
		if domain, rest, ok = cutQuoted(after); !ok {
			return window.Ack{}, false
		}
	}
	rest, ok = cutField(rest, ackSequence)
	if !ok || len(rest) < 2 || rest[len(rest)-1] != '}' {
		return window.Ack{}, false
	}
	digits := trimBlank(rest[:len(rest)-1])
	if len(digits) == 0 || digits[0] == '0' { // no sequence, or none that JSON knows
		return window.Ack{}, false
	}
	sequence, err := strconv.ParseUint(string(digits), 10, 64)
	if err != nil {
		return window.Ack{}, false
	}
	return window.Ack{Stream: stream, Domain: domain, Sequence: sequence}, true
}

// cutQuoted cuts a JSON string off the front of data. It refuses one with escapes, which would have to be
// decoded.
func cutQuoted(data []byte) (text, rest []byte, ok bool) {
	if len(data) == 0 || data[0] != '"' {
		return nil, nil, false
	}
	end := bytes.IndexByte(data[1:], '"') + 1
	if end == 0 || bytes.IndexByte(data[1:end], '\\') >= 0 {
		return nil, nil, false
	}
	return data[1:end], data[end+1:], true
}

// cutField cuts a comma and a field's name off the front of data; a blank may be between them.
func cutField(data, field []byte) (rest []byte, ok bool) {
	if len(data) < 2 || data[0] != ',' {
		return nil, false
	}
	return bytes.CutPrefix(trimBlank(data[1:]), field)
}

// trimBlank cuts one blank off the front of data, if there is one.
func trimBlank(data []byte) []byte {
	if len(data) > 0 && data[0] == ' ' {
		return data[1:]
	}
	return data
}

// appendReply appends the subject on which a publish is answered. It is "<inbox><round>", or
// "<inbox><round>.<number>" if the answer must name the event. Both numbers are in base 36.
func appendReply(dst []byte, inbox string, r window.Reply) []byte {
	dst = append(dst, inbox...)
	dst = strconv.AppendUint(dst, r.Round, 36)
	if r.Named {
		dst = append(dst, '.')
		dst = strconv.AppendUint(dst, r.Number, 36)
	}
	return dst
}

// parseReply reads what appendReply has written.
func parseReply(inbox, subject string) (r window.Reply, ok bool) {
	tokens, ok := strings.CutPrefix(subject, inbox)
	if !ok {
		return r, false
	}
	round, number, named := strings.Cut(tokens, ".")
	var err error
	if r.Round, err = strconv.ParseUint(round, 36, 64); err != nil {
		return window.Reply{}, false
	}
	if r.Named = named; !named {
		return r, true
	}
	r.Number, err = strconv.ParseUint(number, 36, 64)
	return r, err == nil
}
