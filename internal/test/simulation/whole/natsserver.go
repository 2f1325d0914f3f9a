package whole

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/textproto"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

// natsClient is a connection to the model of a NATS server, which has the world's stream.
type natsClient struct {
	*servers
	conn          *conn
	in            *bufio.Reader
	subscriptions map[string]string // subjects by their ids
	// start is natsStarts as of the connection's beginning. After a restart, the connection's publishes are dropped.
	start int
}

// natsInfo takes the number of restarts, since each process has its own id.
const natsInfo = `INFO {"server_id":"S%d","server_name":"S","version":"2.15.2","proto":1,"headers":true,"max_payload":1048576,"jetstream":true}` + "\r\n"

// serveNATS serves a connection until that ends.
func (s *servers) serveNATS(c *conn) {
	n := &natsClient{servers: s, conn: c, in: bufio.NewReader(c), subscriptions: map[string]string{}}
	defer c.Close()
	s.lock()
	n.start = s.natsStarts
	s.mu.Unlock()
	n.write(fmt.Sprintf(natsInfo, n.start))
	for {
		line, err := n.in.ReadString('\n')
		if err != nil {
			return
		}
		verb, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		fields := strings.Fields(rest)
		switch verb {
		case "PING":
			n.write("PONG\r\n")
			n.conn.greeted.Store(true)
		case "SUB":
			n.subscribe(fields[len(fields)-1], fields[0])
		case "UNSUB":
			if len(fields) == 1 {
				n.subscribe(fields[0], "")
			}
		case "PUB", "HPUB":
			if err := n.message(fields, verb == "HPUB"); err != nil {
				return
			}
		}
	}
}

// subscribe makes the subject that of a subscription; empty: there is no subscription any more.
func (n *natsClient) subscribe(id, subject string) {
	n.lock()
	defer n.mu.Unlock()
	if n.subscriptions[id] = subject; subject == "" {
		delete(n.subscriptions, id)
	}
}

func (n *natsClient) write(text string) { _, _ = n.conn.Write([]byte(text)) }

// message reads a message and handles it. fields are those of its control line: the subject, perhaps a reply subject,
// with headers their size, and the size of all.
func (n *natsClient) message(fields []string, headers bool) error {
	size, err := strconv.Atoi(fields[len(fields)-1])
	if err != nil {
		return err
	}
	body := make([]byte, size+len("\r\n"))
	if _, err := io.ReadFull(n.in, body); err != nil {
		return err
	}
	body, sizes, head := body[:size], 1, 0
	if headers {
		sizes = 2
		if head, err = strconv.Atoi(fields[len(fields)-2]); err != nil {
			return err
		}
	}
	reply := ""
	if len(fields) > 1+sizes {
		reply = fields[1]
	}
	if api, ok := strings.CutPrefix(fields[0], "$JS.API."); ok {
		wait := n.dawdle
		// A restart brings dozens of these reads, and each slow answer excuses a late refill.
		if bytes.Contains(body, []byte("next_by_subj")) && n.w.mix.PowerCuts {
			wait = n.pause
		}
		n.serving.Go(func() { n.answer(reply, wait, func() any { return n.request(api, body[head:]) }) })
		return nil
	}
	if fields[0] == streamview.UserInfoSubject { // the user may do everything
		n.deliver(reply, []byte(`{"server":{"id":"S"},"data":{}}`))
		return nil
	}
	n.publish(reply, body[:head], body[head:])
	return nil
}

// answer answers a request to JetStream's API. Either the question or the answer may take long, and the stream changes
// meanwhile.
func (n *natsClient) answer(reply string, wait func(), question func() any) {
	wait()
	text, err := json.Marshal(question())
	if err != nil {
		panic(err)
	}
	wait()
	n.deliver(reply, text)
}

// deliver sends a message to the subscription that the subject matches.
func (n *natsClient) deliver(subject string, body []byte) {
	n.lock()
	defer n.mu.Unlock()
	for id, pattern := range n.subscriptions {
		if pattern == subject || strings.HasSuffix(pattern, "*") && strings.HasPrefix(subject, strings.TrimSuffix(pattern, "*")) ||
			strings.HasSuffix(pattern, ">") && strings.HasPrefix(subject, strings.TrimSuffix(pattern, ">")) {
			n.write(fmt.Sprintf("MSG %s %s %d\r\n%s\r\n", subject, id, len(body), body))
			return
		}
	}
}

// apiError is what JetStream answers instead of what was asked for.
type apiError struct {
	Error jetstream.APIError `json:"error"`
}

// request handles a request to JetStream's API.
func (n *natsClient) request(subject string, body []byte) any {
	n.lock()
	defer n.mu.Unlock()
	stream := &n.w.stream
	switch {
	case strings.HasPrefix(subject, "STREAM.CREATE."):
		if n.created.IsZero() {
			n.created = time.Now()
		}
		if err := json.Unmarshal(body, &n.config); err != nil {
			panic(err)
		}
		fallthrough
	case strings.HasPrefix(subject, "STREAM.INFO."):
		if n.created.IsZero() {
			return apiError{jetstream.APIError{Code: 404, ErrorCode: 10059, Description: "stream not found"}}
		}
		return n.describeStream(bytes.Contains(body, []byte("deleted_details")))
	case strings.HasPrefix(subject, "CONSUMER.LIST."):
		return struct{}{}
	case strings.HasPrefix(subject, "STREAM.MSG.GET."):
		var question struct {
			Seq  uint64
			Next string `json:"next_by_subj"`
			Last string `json:"last_by_subj"`
		}
		if err := json.Unmarshal(body, &question); err != nil {
			panic(err)
		}
		for i, m := range stream.messages {
			sequence := uint64(i + 1)
			switch {
			case m.gone:
			case question.Next != "" && sequence >= question.Seq:
				return n.read(sequence)
			case question.Last != "" && m.other == "":
				question.Seq = sequence
			}
		}
		return n.read(question.Seq)
	}
	panic("the model knows no request " + subject)
}

// describeStream returns the stream's state. n.mu is held.
func (n *natsClient) describeStream(listsDeleted bool) jetstream.StreamInfo {
	stream := &n.w.stream
	state := jetstream.StreamState{FirstSeq: stream.first(), LastSeq: stream.last()}
	for i, m := range stream.messages {
		if !m.gone {
			state.Msgs++
		} else if listsDeleted && state.Msgs > 0 {
			state.Deleted = append(state.Deleted, uint64(i+1))
		}
	}
	cluster := &jetstream.ClusterInfo{Leader: "nats"}
	if n.w.mix.Replicas {
		cluster.Name = "cluster"
	}
	config := n.config
	if n.w.isLimitLowered {
		config.MaxMsgSize = loweredLimit
	}
	return jetstream.StreamInfo{Config: config, Created: n.created, State: state, Cluster: cluster}
}

// read returns the message at a sequence. n.mu is held.
func (n *natsClient) read(sequence uint64) any {
	if sequence == 0 || sequence > n.w.stream.last() || n.w.stream.messages[sequence-1].gone {
		return apiError{jetstream.APIError{Code: 404, ErrorCode: 10037, Description: "no message found"}}
	}
	m := n.w.stream.messages[sequence-1]
	var found struct {
		Message struct {
			Sequence uint64 `json:"seq"`
			Subject  string `json:"subject"`
			Headers  []byte `json:"hdrs"`
			Data     []byte `json:"data"`
		} `json:"message"`
	}
	found.Message.Sequence = sequence
	found.Message.Subject = m.other
	if m.other == "" {
		found.Message.Subject = "events.order.created"
		found.Message.Headers, found.Message.Data = m.headers, m.payload
	}
	return found
}

// publish stores an event's message or refuses it, and answers.
func (n *natsClient) publish(reply string, headers, payload []byte) {
	_, lines, _ := bytes.Cut(headers, []byte("\r\n"))
	h, _ := textproto.NewReader(bufio.NewReader(bytes.NewReader(lines))).ReadMIMEHeader()
	after, err := strconv.ParseUint(h.Get("Nats-Expected-Last-Sequence"), 10, 64)
	if err != nil {
		panic(err)
	}
	n.pause()
	n.lock()
	if n.start != n.natsStarts {
		n.mu.Unlock()
		return
	}
	a := n.w.publish(message{id: h.Get("Nats-Msg-Id"), headers: headers, payload: payload}, after)
	n.mu.Unlock()
	n.deliver(reply, ackText(a))
}

// ackText returns the answer to a publish, as nats-server writes it.
func ackText(a window.Ack) []byte {
	if a.Code == 0 {
		return fmt.Appendf(nil, `{"stream":"%s","seq":%d}`, a.Stream, a.Sequence)
	}
	return fmt.Appendf(nil, `{"type":"io.nats.jetstream.api.v1.pub_ack_response","error":{"code":400,"err_code":%d,"description":%q},"stream":"%s","seq":0}`, a.Code, a.Text, a.Stream)
}
