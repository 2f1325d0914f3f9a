package sink

// A copy of the database has the same identity as its original, so its relay must find out whether the original's relay is still
// running. Relays may publish nothing but events and JetStream's requests. But they choose the reply subject of a request, and may
// subscribe to all reply subjects. So one relay signals another by having JetStream answer on a subject that the other listens on.

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/sink/route"
)

const (
	// originalQuestions is how many times FindOriginal asks. In a cluster, the first answer is lost if our subscription hasn't
	// reached every server yet.
	originalQuestions = 2
	// originalWait is how long each answer may take, after the question has reached our own connection.
	originalWait = 300 * time.Millisecond
)

// signalSubject returns the subject of a question or an answer. server is the asking relay's name for its Postgres server.
func (c *Client) signalSubject(kind, server string) string {
	return c.config.InboxPrefix + ".original." + c.config.Stream.Origin() + "." + c.digestDestination() + "." + kind + "." + server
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

// signalRequest returns a request that changes nothing, and that the relay's user may make in its stream mode.
func (c *Client) signalRequest() string {
	if c.config.Stream.Name == route.AnyStream {
		return c.api + "STREAM.NAMES"
	}
	return c.api + "STREAM.INFO." + c.config.Stream.Name
}

// signal makes JetStream publish a message on the subject.
func (c *Client) signal(subject string) error {
	return c.nc.PublishRequest(c.signalRequest(), subject, nil)
}

// AnswerCopies answers FindOriginal of the relays that read from another Postgres server than the named one, until stop is called.
// It answers only while isAlive returns true. The name must be one token of a subject.
func (c *Client) AnswerCopies(server string, isAlive func() bool) (stop func(), _ error) {
	prefix := c.signalSubject("ask", "")
	questions, err := c.nc.Subscribe(prefix+"*", func(question *nats.Msg) {
		if asker := strings.TrimPrefix(question.Subject, prefix); asker != server && isAlive() {
			_ = c.signal(c.signalSubject("running", asker)) // The asker repeats its question.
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

// FindOriginal reports whether a relay of this outbox is reading from another Postgres server than the named one, and
// publishes to the same stream or subjects.
func (c *Client) FindOriginal(ctx context.Context, server string) (isRunning bool, _ error) {
	ctx, stop := c.denials.watch(ctx, c.signalRequest(), c.withoutDomain(c.signalRequest()))
	defer stop()
	question := c.signalSubject("ask", server)
	signals := make(chan *nats.Msg, 16)
	for _, subject := range []string{question, c.signalSubject("running", server)} {
		subscription, err := c.nc.ChanSubscribe(subject, signals)
		if err != nil {
			return false, fmt.Errorf("subscribe to %s: %w", subject, err)
		}
		defer func() { _ = subscription.Unsubscribe() }()
	}
	for range originalQuestions {
		asked := time.Now()
		if err := c.signal(question); err != nil {
			return false, fmt.Errorf("ask for other relays: %w", err)
		}
		if isRunning, err := awaitOriginal(ctx, signals, question, asked); isRunning || err != nil {
			return isRunning, err
		}
	}
	return false, nil
}

// awaitOriginal waits for the answer to one question. The asker hears its own question, too, which shows how long a signal takes.
func awaitOriginal(ctx context.Context, signals <-chan *nats.Msg, question string, asked time.Time) (isRunning bool, _ error) {
	timer := time.NewTimer(requestTimeout)
	defer timer.Stop()
	silence := fmt.Errorf("ask for other relays: %w", nats.ErrTimeout)
	for {
		select {
		case <-ctx.Done():
			return false, context.Cause(ctx)
		case <-timer.C:
			return false, silence
		case signal := <-signals:
			if signal.Subject != question {
				return true, nil
			}
			if isNoResponders(signal) {
				return false, fmt.Errorf("ask for other relays: %w", nats.ErrNoResponders)
			}
			silence = nil
			timer.Reset(originalWait + 2*time.Since(asked))
		}
	}
}
