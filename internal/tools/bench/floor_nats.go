package main

// The floor speaks the protocol of NATS by itself, so that no client library counts toward its cost.

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"strconv"
	"strings"
)

func (f floor) dialNATS(ctx context.Context) (net.Conn, error) {
	scheme, address, _ := strings.Cut(f.NATSURL, "://")
	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil || scheme != "tls" {
		return conn, err
	}
	// The server sends its INFO before the handshake.
	if _, err := bufio.NewReader(conn).ReadString('\n'); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return tls.Client(conn, &tls.Config{ServerName: loopback}), nil
}

// floorWriter writes the floor's messages. The errors of its writes come from broker.Flush.
type floorWriter struct {
	broker        *bufio.Writer
	hasAllHeaders bool
	hasVersion    bool
	// batchSize is the number of messages in the fast-ingest batch, or 0 if there is none.
	batchSize int64
	// sent gets the id of each message. Its capacity limits the messages without an ack.
	sent chan<- string
	// sequence is the stream sequence of the last message written.
	sequence      int64
	headers, line []byte
}

func newFloorWriter(broker net.Conn, f floor, sent chan<- string) *floorWriter {
	w := &floorWriter{broker: bufio.NewWriterSize(broker, 64<<10), hasAllHeaders: f.Headers, hasVersion: f.ReadsRows, sent: sent}
	if f.FastIngest {
		w.batchSize = int64(f.Events)
	}
	_, _ = w.broker.WriteString("CONNECT {\"verbose\":false,\"headers\":true}\r\nSUB ack 1\r\nSUB ack.> 2\r\n")
	return w
}

func (w *floorWriter) publish(ctx context.Context, id, payload []byte) error {
	select {
	case w.sent <- string(id):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	w.headers = w.appendHeaders(w.headers[:0], id)
	w.line = append(w.line[:0], "HPUB events.order.created "...)
	w.line = append(w.appendReplySubject(w.line), ' ')
	w.line = append(strconv.AppendInt(w.line, int64(len(w.headers)), 10), ' ')
	w.line = append(strconv.AppendInt(w.line, int64(len(w.headers)+len(payload)), 10), "\r\n"...)
	w.line = append(append(append(w.line, w.headers...), payload...), "\r\n"...)
	_, _ = w.broker.Write(w.line)
	w.sequence++
	return nil
}

// appendReplySubject appends the subject for the next message's answer. In a fast-ingest batch, it also names the batch, asks for
// an answer after 500 messages, and says where the message stands in the batch.
// Source: getFastBatch in nats-server, server/stream.go.
func (w *floorWriter) appendReplySubject(dst []byte) []byte {
	if w.batchSize == 0 {
		return append(dst, "ack"...)
	}
	number := w.sequence + 1
	dst = strconv.AppendInt(append(dst, "ack.backlog.500.fail."...), number, 10)
	switch number {
	case 1:
		return append(dst, ".0.$FI"...) // begin
	case w.batchSize:
		return append(dst, ".2.$FI"...) // end
	default:
		return append(dst, ".1.$FI"...) // continue
	}
}

// parseBatchAck returns how many messages of a fast-ingest batch an answer acknowledges, counted from the batch's beginning.
func parseBatchAck(answer []byte) (int, error) {
	var ack struct {
		Type  string          `json:"type"`
		Seq   int             `json:"seq"`
		Error json.RawMessage `json:"error"`
	}
	if err := json.Unmarshal(answer, &ack); err != nil {
		return 0, err
	}
	if ack.Error != nil || ack.Type == "gap" {
		return 0, fmt.Errorf("NATS answers %s", answer)
	}
	return ack.Seq, nil
}

// fixedHeaders stand for those of the relay's headers that cost a publisher little. NATS stores as many bytes for them.
const fixedHeaders = "Outbox-Position: 1/0/1A2B3C4D/50\r\nce-specversion: 1.0\r\nce-source: /measure_10/public/events\r\nce-type: created\r\n" +
	"ce-aggregatetype: order\r\nce-eventversion: 0\r\nce-subject: order-123\r\nce-time: 2026-01-02T03:04:05.123456Z\r\ncontent-type: application/json\r\n" +
	"Outbox-Origin-Id: 0123abcd\r\nce-datacontenttype: application/json\r\n"

// versionHeader stands for the header that OUTBOX_FOLLOW=rows adds.
const versionHeader = "Outbox-Version: 0123456789abcdef0123456789abcdef\r\n"

func (w *floorWriter) appendHeaders(dst, id []byte) []byte {
	dst = append(dst, "NATS/1.0\r\n"...)
	if w.hasAllHeaders {
		dst = append(strconv.AppendInt(append(dst, "Nats-Expected-Last-Sequence: "...), w.sequence, 10), "\r\n"...)
	}
	dst = append(append(append(dst, "Nats-Msg-Id: "...), id...), "\r\n"...)
	if w.hasAllHeaders {
		dst = append(append(append(dst, fixedHeaders+"ce-id: "...), id...), "\r\n"...)
	}
	if w.hasVersion {
		dst = append(dst, versionHeader...)
	}
	return append(dst, "\r\n"...)
}
