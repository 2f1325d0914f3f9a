package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/message"
	"outbox-relay/sink/window"
)

// resync finds out what the stream has, and sends the rest again. It tries forever: an outage of JetStream
// costs WAL in Postgres, never events. Nobody else can send meanwhile, since it holds the sending token.
func (ch *Chain) resync(ctx context.Context, why *window.Breakage) error {
	if err := ch.lockSending(ctx); err != nil {
		return err
	}
	defer func() { <-ch.sending }()
	if why.Reason == window.Unanswered {
		ch.askForInspection()
	}
	attempt, clear := ch.attempts(), why.Clear()
	if clear {
		attempt = ch.report(why)
	}
	for ; ; attempt++ {
		if attempt > 0 {
			reconnected, err := ch.pause(ctx, backoff.Jitter(Backoff.Delay(attempt-1)))
			if err != nil {
				return err
			}
			if reconnected {
				// The server may not be ready yet, but will be soon, so the pauses begin short again.
				attempt = 1
			}
		}
		done, err := ch.repair(ctx)
		clear = clear || ch.whyBroken() != why        // match has reported the cause
		if !clear && err != nil && ctx.Err() == nil { // the stream could not be read
			ch.report(why)
			clear = true
		}
		var again *window.Breakage
		var unfit *message.RejectedError
		switch {
		case done:
			ch.sentAgain(attempt + 1)
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case final(err):
			return err
		case errors.As(err, &again) && again.Reason == window.OutOfOrder && ch.crowded():
			attempt = -1 // they were quicker, as can be expected: try again at once
		case errors.As(err, &unfit):
			attempt = -1 // all before it is sent, and now it can be left behind
		case err != nil:
			ch.interrupted(err)
		}
	}
}

// attempts returns how many attempts there were to end the present outage.
func (ch *Chain) attempts() int {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.outage.attempts
}

// report reports what has broken the window. It returns how many attempts there were to end the outage.
func (ch *Chain) report(why *window.Breakage) (attempts int) {
	ch.listener.Resync(why.Reason)
	if why.Reason == window.Crowded {
		return 0
	}
	return ch.interrupted(why)
}

// crowded reports whether others publish to the stream on subjects of their own.
func (ch *Chain) crowded() bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.window.Others(time.Now()) != ""
}

// repair makes one attempt. If it returns neither done nor an error, late copies must be awaited, or the
// window broke again: the caller then tries again after a pause.
func (ch *Chain) repair(ctx context.Context) (done bool, err error) {
	switch {
	case ch.client.Closed():
		// The server does that for good, and an event that was on the way alone may be why.
		ch.do(func(w *window.Window) { w.Cut(w.Trial().Event) })
		return false, *ch.client.closed.Load()
	case !ch.client.Connected():
		return false, nats.ErrDisconnected
	}
	if err := ch.awaitQuiet(ctx); err != nil {
		return false, err
	}
	if err := ch.sendAhead(ctx); err != nil {
		return false, err
	}
	looked, acknowledged := time.Now(), ch.Acknowledged()
	stream, err := ch.look(ctx)
	if err != nil {
		return false, err
	}
	// Check the last acknowledged message first: ch.match advances past it, and its loss would go unnoticed.
	if stream.Last > ch.accounted() {
		if err := ch.inspectEnd(ctx); err != nil {
			return false, err
		}
	}
	late, err := ch.match(ctx, stream, acknowledged, looked)
	if err != nil || late {
		return false, err
	}
	if err := ch.inspect(ctx); err != nil {
		return false, err
	}
	late, err = ch.reject(ctx, stream)
	if err != nil || late {
		return false, err
	}
	return ch.sendAgain(ctx, stream)
}

// awaitQuiet waits until every copy is answered, or has had its time to land.
func (ch *Chain) awaitQuiet(ctx context.Context) error {
	for {
		limited, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		ch.mu.Lock()
		err := ch.wait(limited, func() bool { return ch.window.Quiet(time.Now(), ch.client.wire.arrived()) == 0 })
		ch.mu.Unlock()
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// aheadLimit is how often events are sent before the stream is read.
const aheadLimit = 64

// sendAhead sends events behind whatever the stream ends with, one at a time, while others are too quick for
// reading it first: see window.Ahead. A relay that has taken over, while this one was frozen or cut off, may have
// sent them already. So the claim is checked after the look at the stream: what is sent by a relay that takes over
// later changes the stream's end, and this event is refused.
func (ch *Chain) sendAhead(ctx context.Context) error {
	for range aheadLimit {
		ch.mu.Lock()
		_, e := ch.window.Ahead(time.Now())
		ch.mu.Unlock()
		if e == nil || ch.isInspectionDue() {
			return nil
		}
		acknowledged := ch.Acknowledged()
		stream, err := ch.lookClaimed(ctx)
		if err != nil {
			return err
		}
		c, err := ch.buildAhead(stream, acknowledged)
		if err != nil || c.Sequence == 0 {
			return err
		}
		if err := ch.send(ctx, c); err != nil {
			return err
		}
		ch.Flush()
		if err := ch.awaitQuiet(ctx); err != nil {
			return err
		}
	}
	return nil
}

// lookClaimed is look, and behind that the claim is checked.
func (ch *Chain) lookClaimed(ctx context.Context) (stream Stream, err error) {
	var unread error
	err = ch.listener.Claimed(ctx, func(ctx context.Context) error {
		stream, unread = ch.look(ctx)
		return unread
	})
	switch {
	case ctx.Err() != nil: // look may still be running
		return Stream{}, context.Cause(ctx)
	case unread != nil:
		return stream, unread
	case err != nil:
		return stream, &outcomeError{err}
	}
	return stream, nil
}

// buildAhead builds the message of the event to be sent ahead, for the place behind the stream's last message. A
// zero Copy says that it can't be sent so.
func (ch *Chain) buildAhead(stream Stream, acknowledged uint64) (c window.Copy, err error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if err := ch.window.Check(stream.window(), acknowledged, time.Now()); err != nil {
		return c, err
	}
	number, e := ch.window.Ahead(time.Now())
	if e == nil || ch.listener.CheckHold(e) != nil || ch.builder.Build(e, ch.limit.bytes) != nil {
		return c, nil
	}
	return ch.window.PlaceAhead(number, stream.Last, time.Now()), nil
}

// Acknowledged returns the highest sequence that the stream is known to have had.
func (ch *Chain) Acknowledged() uint64 {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	return ch.window.Acknowledged()
}

// accounted returns up to which sequence every message of the stream is known.
func (ch *Chain) accounted() uint64 {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	sequence, _ := ch.window.Unaccounted()
	return sequence
}

// match compares the messages behind the last known one with the window. late says that copies may still
// land that change the result: they must be awaited, and the stream read again. stream is what the leader
// said when it was asked at the time looked, and acknowledged is how far the stream had got before.
func (ch *Chain) match(ctx context.Context, stream Stream, acknowledged uint64, looked time.Time) (late bool, err error) {
	ch.mu.Lock()
	err = ch.window.Check(stream.window(), acknowledged, time.Now())
	after, events := ch.window.Unaccounted()
	ch.mu.Unlock()
	if err != nil {
		return false, err
	}
	tail, err := ch.client.tail(ctx, stream, after, events)
	if err != nil {
		return false, err
	}
	ch.mu.Lock()
	if ch.listener.HasRegularPublisher() {
		ch.window.ExpectForeign()
		ch.expectsForeign = true
	}
	_, before := ch.window.State()
	v, err := ch.window.Match(stream.window(), tail)
	_, why := ch.window.State()
	ch.expectsForeign = ch.expectsForeign || v.Foreign
	ch.mu.Unlock()
	if why != before { // now it is known
		ch.report(why)
	}
	if v.Foreign {
		if err := ch.listener.Foreign(ctx, v.Found.Lost+v.Strangers); err != nil {
			return false, &outcomeError{err}
		}
	}
	if err != nil || v.Late {
		return v.Late, err
	}
	if v.Found.Others.Messages > 0 {
		apart := window.Others{Messages: v.Found.Others.Messages - v.Strangers, Subject: v.Found.Others.Subject}
		if err := ch.listener.Others(ctx, apart); err != nil {
			return false, &outcomeError{err}
		}
	}
	ch.client.reportGone(stream.Name, v.Found)
	ch.do(func(w *window.Window) {
		if o := w.Accept(v, stream.Last, looked); o != nil {
			ch.client.reportOvertaken(stream.Name, string(o.First.ID), string(o.Last.ID))
		}
	})
	return false, nil
}

// reject removes from the front of the window the events that the stream can never take. late is as in
// match.
func (ch *Chain) reject(ctx context.Context, stream Stream) (late bool, err error) {
	for {
		ch.mu.Lock()
		r, refused := ch.window.Refused()
		ch.mu.Unlock()
		if !refused || r.Late {
			return r.Late, nil
		}
		if r.DuplicateOf != 0 && ch.client.config.Development {
			ch.do(func(w *window.Window) { w.ForgetDuplicate(r.Index) })
			return false, wait.For(ctx, stream.duplicateWindow)
		}
		if r.DuplicateOf != 0 {
			storedAt := time.Now() // an upper bound, if the message is gone
			if m, err := ch.client.message(ctx, stream.Name, r.DuplicateOf); err == nil {
				storedAt = m.StoredAt
			}
			free := storedAt.Add(stream.duplicateWindow + time.Second).UTC() // the format cuts off a fraction
			r.Reason += ": the table's owner can run `outbox-relay retry ID` from " + free.Format(time.RFC3339) + ", after the stream's duplicate window"
		}
		if err := ch.listener.Rejected(ctx, r.Index, r.Event, r.Reason); err != nil {
			return false, &outcomeError{err}
		}
		ch.do(func(w *window.Window) { w.Drop(r.Index) })
	}
}

// sendAgain sends what is left of the window behind the stream's last message, the first event alone. It
// isn't done if an answer breaks the window meanwhile.
//
// If that event has failed alone before, a request for the stream's state is sent before it and
// behind it. If only the first one gets through, the event has cut the way to the stream: see window.Trial.
func (ch *Chain) sendAgain(ctx context.Context, stream Stream) (done bool, err error) {
	suspect := ch.suspect()
	if suspect != "" {
		if err := ch.tryLink(ctx); err != nil {
			return false, err
		}
	}
	failure := ch.whyBroken()
	ch.do(func(w *window.Window) {
		w.SendAgain(stream.window())
		ch.takeConfig(stream)
	})
	if mayBeCausedByEvent(failure) {
		ch.refuseIfParked(ctx)
	}
	behind := suspect != ""
	for number, c := ch.buildNext(ctx, 0); c.Sequence != 0; number, c = ch.buildNext(ctx, number+1) {
		if err := ch.send(ctx, c); err != nil {
			ch.fail(err)
		}
		if behind {
			ch.Flush()
			behind = false
			if ch.client.isLinkCut(ctx, ch.tryLink) {
				ch.do(func(w *window.Window) { w.Cut(suspect) })
			}
		}
	}
	ch.Flush()
	if why := ch.whyBroken(); why != nil {
		return false, why
	}
	return ctx.Err() == nil, context.Cause(ctx)
}

// isLinkCut reports whether nothing gets through to the stream behind what was published, although the server has
// taken all of that. If it hasn't, the link is at fault, and not the event. Nor is the event at fault if the client
// has left the server.
func (c *Client) isLinkCut(ctx context.Context, tryLink func(context.Context) error) bool {
	conn := c.wire.dialed.Load()
	published := time.Now()
	return tryLink(ctx) != nil && conn.took(published) && !errors.Is(context.Cause(conn.life), errLeft)
}

// tryLink checks that a request gets through to the stream. It crosses the same leaf nodes as the events, and none of their
// subscribers gets it.
func (ch *Chain) tryLink(ctx context.Context) error {
	return ch.client.call(ctx, "STREAM.INFO."+ch.client.config.Stream.Name, "", new(struct{}))
}

// suspect returns the id of the first event's message, if that event has failed alone before.
func (ch *Chain) suspect() string {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if e := ch.window.Suspect(); e != nil {
		return e.MessageID()
	}
	return ""
}

// buildNext builds the message of the next event to be sent again, with this number or a higher one, and
// gives it its sequence. It waits until the event may be sent. A zero Copy says that there is none, or that
// ctx has ended. Only one message at a time is built and sent, so that mu is free for answers in between.
func (ch *Chain) buildNext(ctx context.Context, from uint64) (number uint64, c window.Copy) {
	if ch.mustWait(from) {
		ch.Flush()
	}
	for ch.mustWait(from) {
		ch.awaitAnswer(ctx, from)
		if ctx.Err() != nil {
			return 0, c
		}
	}
	number, c, isDecided := ch.placeNext(from, false)
	if !isDecided {
		if time.Since(ch.limit.asked) > limitValid {
			_ = ch.refresh(ctx, true) // the resync has just read the stream, so only the server's limit can be old
		}
		number, c, _ = ch.placeNext(from, true)
	}
	return number, c
}

// placeNext is buildNext for an event that may be sent now. An event that fits no message is marked as unfit only
// if the limit is certain. Otherwise isDecided is false.
func (ch *Chain) placeNext(from uint64, certain bool) (number uint64, c window.Copy, isDecided bool) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	number, e, _ := ch.window.Next(from)
	if e == nil {
		return 0, c, true
	}
	if err := ch.listener.CheckHold(e); err != nil {
		ch.window.Unfit(number, err)
		return 0, c, true
	}
	if err := ch.builder.Build(e, ch.limit.bytes); err != nil {
		if certain {
			ch.window.Unfit(number, err)
		}
		return 0, c, certain
	}
	return number, ch.window.PlaceAgain(number, time.Now()), true
}

// mustWait reports whether the next event to be sent again must wait for the answer to the one before.
func (ch *Chain) mustWait(from uint64) bool {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	_, _, wait := ch.window.Next(from)
	return wait
}

// awaitAnswer waits until the next event may be sent again, for at most a second. Then it lets the window
// judge whether an answer is overdue, as Run does otherwise.
func (ch *Chain) awaitAnswer(ctx context.Context, from uint64) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	_ = ch.wait(ctx, func() bool { _, _, wait := ch.window.Next(from); return !wait })
	ch.window.Tick(time.Now(), ch.client.wire.arrived())
	ch.carryOut()
}

// pause waits for d. It returns early when the connection is back, and with an error when ctx ends.
func (ch *Chain) pause(ctx context.Context, d time.Duration) (reconnected bool, err error) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false, context.Cause(ctx)
	case <-ch.back:
		return true, nil
	case <-timer.C:
		return false, nil
	}
}

// final reports whether an error ends the chain, because another attempt can't help.
func final(err error) bool {
	var ambiguous *window.AmbiguousError
	var outcome *outcomeError
	for _, end := range []error{ErrStream, ErrClosed, window.ErrForgotten, window.ErrUnmatched} {
		if errors.Is(err, end) {
			return true
		}
	}
	return errors.As(err, &ambiguous) || errors.As(err, &outcome)
}

// outcomeError is an error that the Listener returned. It marks it as final, whatever it is.
type outcomeError struct{ err error }

func (e *outcomeError) Error() string { return e.err.Error() }

func (e *outcomeError) Unwrap() error { return e.err }

// outage is a time in which nothing is stored. It can last for many resyncs, if the stream refuses what
// each of them sends again, and is logged as one.
type outage struct {
	began    time.Time // zero: there is no outage
	why      error     // the latest error
	attempts int       // to end it, so that the pauses keep growing from one resync to the next
}

// Interrupted returns since when nothing can be stored, and why; nil: there is no outage. Safe for
// concurrent use.
func (ch *Chain) Interrupted() (since time.Time, why error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.outage.began.IsZero() {
		return time.Time{}, nil
	}
	return ch.outage.began, ch.offerParking(ch.client.explain(ch.outage.why))
}

// interrupted begins an outage or continues it. It returns how many attempts were made to end it.
func (ch *Chain) interrupted(why error) (attempts int) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.outage.began.IsZero() {
		ch.outage.began = time.Now()
	}
	ch.outage.why = why
	ch.client.causes.publishing.Again("publishing is interrupted", "error", ch.client.explain(why))
	return ch.outage.attempts
}

// sentAgain records a successful resync. It ends the outage only if nothing was left to send. Otherwise the
// first event that is stored ends it, since the stream may refuse everything again.
func (ch *Chain) sentAgain(attempts int) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.outage.began.IsZero() {
		return
	}
	ch.outage.attempts = attempts
	if events, _ := ch.window.Len(); events == 0 {
		ch.endOutage()
	}
}

// endOutage ends the outage, if there is one. ch.mu is held.
func (ch *Chain) endOutage() {
	if ch.outage.began.IsZero() {
		return
	}
	ch.outage = outage{}
	ch.client.denied.Store(nil)
	ch.client.publishes()
}

// publishes ends the causes that say why nothing could be published.
func (c *Client) publishes() {
	c.causes.publishing.Over("publishing resumed")
	c.causes.permission.Over("NATS permission granted")
}

// explainDisconnect returns the fault of an operation that has failed with err, while attempts to reconnect fail with last.
func explainDisconnect(err, last error) *fault.Error {
	both := fmt.Errorf("%w (%w)", err, last)
	if fix := remedy(last); fix != "" { // NATS is running, so the lost connection is only a consequence
		return &fault.Error{What: "can't connect to NATS: " + last.Error(), Remedy: fix, Cause: both}
	}
	return &fault.Error{What: "can't reach NATS: " + last.Error(), Cause: both,
		Remedy: adviseUnreached(last) + "; publishing then resumes by itself, and no event is lost"}
}

// explain adds to an error why no answer came: the permission that NATS denies, or why it refuses the
// connection. Where the remedy is known, the result is a *fault.Error.
func (c *Client) explain(err error) error {
	if last := c.reported.Load(); last != nil && !c.Connected() {
		return explainDisconnect(err, *last)
	}
	if remedy := c.adviseOwnRefusal(err); remedy != "" {
		return &fault.Error{What: err.Error(), Remedy: remedy, Cause: err}
	}
	breakage, isBroken := errors.AsType[*window.Breakage](err)
	switch denied, landing := c.denied.Load(), c.Landing(); {
	case denied != nil && isBroken && breakage.Reason == window.Unstored: // the window's own text only guesses at the cause
		return &fault.Error{What: "NATS denies a permission: " + *denied, Remedy: adviseDenied(*denied), Cause: err}
	case denied != nil:
		return &fault.Error{What: fmt.Sprintf("%s (%s)", err, *denied), Remedy: adviseDenied(*denied), Cause: err}
	case isBroken && breakage.Reason == window.Shifted && time.Now().Before(landing):
		return &fault.Error{What: err.Error(), Remedy: fault.AwaitPause(landing), Cause: err}
	}
	return err
}
