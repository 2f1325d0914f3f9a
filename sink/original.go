package sink

// A copy of the database has the same identity as its original, so its relay must find out whether the original's relay is still
// running. Relays may publish nothing but events and requests to the server. But they choose the reply subject of a request, and may
// subscribe to all reply subjects. So one relay signals another by having the server answer on a subject that the other listens on.

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

const (
	// originalQuestions is how many times FindOriginal asks. In a cluster, the first answer is lost if our subscription hasn't
	// reached every server yet.
	originalQuestions = 2
	// originalWait is how long each answer may take, in addition to the time on its way.
	originalWait = 300 * time.Millisecond
)

// Identity tells a relay's rivals from the other relays that have its origin and destination. Each field is one token of a subject.
type Identity struct {
	// Server is the same for all relays of one running Postgres server, and differs on each copy of that server.
	Server string
	// Outbox is the same for an outbox and its copies, and differs for an outbox that was set up separately. If it is empty, any asker
	// on another server treats this relay as its original, unless that asker also gets an answer with an Outbox.
	Outbox string
}

// signalSubject returns the subject of a question or an answer. server is the asking relay's Identity.Server.
func (c *Client) signalSubject(kind, server string) string {
	return c.config.InboxPrefix + ".original." + c.config.Stream.Origin() + "." + c.digestDestination() + "." + kind + "." + server
}

// answerSubject returns the subject on which a relay of this outbox tells the asker that it is running. outbox may be empty.
func (c *Client) answerSubject(asker, outbox string) string {
	return strings.TrimSuffix(c.signalSubject("running", asker)+"."+outbox, ".")
}

// digestDestination identifies where the events go. A copy that publishes elsewhere is no rival of its original.
func (c *Client) digestDestination() string {
	destination := c.config.Stream.Name
	if destination == route.AnyStream {
		destination = c.config.Stream.Subjects
	}
	sum := sha256.Sum256([]byte(destination))
	return hex.EncodeToString(sum[:4])
}

// harmlessRequest returns a request to JetStream that changes nothing, and that the relay's user may make in its stream mode.
func (c *Client) harmlessRequest() string {
	if c.config.Stream.Name == route.AnyStream {
		return "STREAM.NAMES"
	}
	return "STREAM.INFO." + c.config.Stream.Name
}

// signal makes NATS publish a message on the subject. It sends two requests, since neither works everywhere.
//
// The permission for UserInfoSubject is optional. JetStream's answer comes from a leader, which can be another server than ours.
// Before nats-server 2.12, our server doesn't pass such an answer on to the rest of its cluster, since it has crossed one route already.
// Our own server answers UserInfoSubject, so that reaches all of them.
//
// Source: pmrAllowSendFromRouteToRoute in processServiceImport, in nats-server's server/client.go.
func (c *Client) signal(subject string) error {
	return errors.Join(c.nc.PublishRequest(streamview.UserInfoSubject, subject, nil), c.nc.PublishRequest(c.api+c.harmlessRequest(), subject, nil))
}

// AnswerCopies answers FindOriginal of the relays that read from another Postgres server, until stop is called. It answers only
// while isAlive returns true. It answers both with and without Identity.Outbox, since older releases listen only for the latter.
func (c *Client) AnswerCopies(own Identity, isAlive func() bool) (stop func(), _ error) {
	prefix := c.signalSubject("ask", "")
	questions, err := c.nc.Subscribe(prefix+"*", func(question *nats.Msg) {
		if asker := strings.TrimPrefix(question.Subject, prefix); asker != own.Server && isAlive() {
			for _, outbox := range slices.Compact([]string{own.Outbox, ""}) {
				_ = c.signal(c.answerSubject(asker, outbox)) // The asker repeats its question.
			}
		}
	})
	if err != nil {
		return nil, fmt.Errorf("subscribe to the questions of other relays: %w", err)
	}
	return func() {
		// Unsubscribe blocks during an attempt to reconnect. A relay that is stopping has no time to wait for that.
		go func() { _ = questions.Unsubscribe() }()
	}, nil
}

// FindOriginal reports whether a relay of this outbox is reading from another Postgres server, and publishes to the same stream or
// subjects. It returns an error if no relay has answered, and JetStream hasn't either: the question may then have reached nobody.
func (c *Client) FindOriginal(ctx context.Context, own Identity) (isRunning bool, err error) {
	answers := make(chan *nats.Msg, 256)
	for _, outbox := range []string{"*", ""} {
		subject := c.answerSubject(own.Server, outbox)
		subscription, err := c.nc.ChanSubscribe(subject, answers)
		if err != nil {
			return false, fmt.Errorf("subscribe to %s: %w", subject, err)
		}
		defer func() { _ = subscription.Unsubscribe() }()
	}
	for range originalQuestions {
		if isRunning, err = c.askForOriginal(ctx, own, answers); isRunning || err != nil {
			break
		}
	}
	return isRunning, fault.Wrap(err, "ask for other relays")
}

// askForOriginal asks once, and waits for an answer. A request to JetStream shows how long a signal takes.
func (c *Client) askForOriginal(ctx context.Context, own Identity, answers <-chan *nats.Msg) (isRunning bool, _ error) {
	mayAskServer, stop := c.denials.watch(ctx, streamview.UserInfoSubject)
	defer stop()
	asked := time.Now()
	if err := c.signal(c.signalSubject("ask", own.Server)); err != nil {
		return false, err
	}
	_, unanswered := c.request(ctx, c.harmlessRequest(), "")
	deadline := asked.Add(originalWait + 3*time.Since(asked))
	if unanswered != nil { // Only the request to our own server can have carried the question.
		ctx = mayAskServer
		deadline = asked.Add(originalWait)
	}
	select {
	case <-time.After(time.Until(deadline)):
	case <-ctx.Done():
	}
	if c.isOriginalAmong(answers, own) {
		return true, nil
	}
	return false, cmp.Or(unanswered, context.Cause(ctx))
}

// isOriginalAmong takes the answers that have arrived. One without an Outbox counts only if no other outbox's relay can have sent it.
func (c *Client) isOriginalAmong(answers <-chan *nats.Msg, own Identity) bool {
	heard := map[string]bool{}
	for len(answers) > 0 {
		heard[(<-answers).Subject] = true
	}
	if own.Outbox != "" && heard[c.answerSubject(own.Server, own.Outbox)] {
		return true
	}
	return len(heard) == 1 && heard[c.answerSubject(own.Server, "")]
}
