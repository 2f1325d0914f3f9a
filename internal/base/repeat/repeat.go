// Package repeat logs what lasts or comes back: the first time at once, then
// once a minute with how often it came and for how long, then its end.
//
// If a cause comes and goes, its first two ends are logged at once. A later end is logged when the cause has stayed away for ten
// seconds, so that quick failures neither flood the log nor leave it looking well.
package repeat

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
)

const (
	// Every is the time between two lines of a cause that lasts. A cause that has stayed away for so long counts as a new one.
	Every = time.Minute
	// endsAtOnce is how many ends of a cause that comes and goes are logged without a delay.
	endsAtOnce = 2
	// endDelay is how long the cause must stay away before a later end is logged. It is longer than the relay's pauses between attempts.
	endDelay = 10 * time.Second
	// textsAtOnce is how many different texts of a cause are logged without a pause.
	// Texts can hold what changes each time, such as an LSN.
	textsAtOnce = 5
)

// Cause is one thing that can go wrong again and again, such as the session with
// Postgres. The arguments of its methods are those of a slog.Logger's. Safe for
// concurrent use.
type Cause struct {
	log   *slog.Logger
	texts int // how many different ones are logged without a pause

	mu    sync.Mutex
	state state
	end   *time.Timer // logs the end that state holds back; nil: none is
	// episode is nil while the cause isn't present.
	episode *Episode
}

// New returns a cause that has not occurred.
func New(log *slog.Logger) *Cause { return &Cause{log: log, texts: textsAtOnce} }

// First returns a cause of which the first text is the truth, and others that
// follow are echoes.
func First(log *slog.Logger) *Cause { return &Cause{log: log, texts: 1} }

// Again says that the cause has occurred, as a warning.
func (c *Cause) Again(message string, attrs ...any) { c.occur(slog.LevelWarn, message, attrs) }

// Fault is Again for an error.
func (c *Cause) Fault(message string, attrs ...any) { c.occur(slog.LevelError, message, attrs) }

// Log is Again at any level.
func (c *Cause) Log(level slog.Level, message string, attrs ...any) { c.occur(level, message, attrs) }

// Continue says that the cause lasts, and logs nothing. It takes back an end that isn't logged yet.
func (c *Cause) Continue() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.end != nil {
		c.stop()
		c.state.ended = time.Time{}
	}
}

// Mention is Again for what is no warning.
func (c *Cause) Mention(message string, attrs ...any) { c.occur(slog.LevelInfo, message, attrs) }

func (c *Cause) occur(level slog.Level, message string, attrs []any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stop()
	now := time.Now()
	if !c.state.again(now, text(message, attrs), c.texts) {
		return
	}
	if c.state.count > 1 {
		attrs = append(attrs[:len(attrs):len(attrs)], "count", c.countAttr(), "duration", rounded(now.Sub(c.state.began)))
	}
	c.log.Log(c.continueEpisode(), level, message, attrs...)
}

// Over says that the cause has ended. It does nothing where there is none.
func (c *Cause) Over(message string, attrs ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch tell, hold := c.state.end(time.Now()); {
	case tell:
		c.tellEnd(message, attrs)
	case hold:
		c.hold(endDelay, message, attrs)
	}
}

// Lapse says that the cause has ended unless it occurs again within Every, for
// causes whose end nobody sees. To be called after Again.
func (c *Cause) Lapse(message string, attrs ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if tell, hold := c.state.end(time.Now()); tell || hold {
		c.state.returning = true
		c.hold(Every, message, attrs)
	}
}

// Returning reports whether the cause keeps coming back, so that its end is logged with a delay. Until then, signs of recovery mean little.
func (c *Cause) Returning() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.returning
}

// Forget ends the cause without a word.
func (c *Cause) Forget() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stop()
	c.endEpisode()
	c.state = state{}
}

// hold logs the end after a delay, unless the cause occurs before. c.mu is held.
func (c *Cause) hold(delay time.Duration, message string, attrs []any) {
	c.stop()
	var timer *time.Timer
	timer = time.AfterFunc(delay, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.end == timer {
			c.tellEnd(message, attrs)
			c.end = nil
		}
	})
	c.end = timer
}

// tellEnd is called with c.mu held.
func (c *Cause) tellEnd(message string, attrs []any) {
	attrs = append(attrs[:len(attrs):len(attrs)], "count", c.countAttr(), "duration", rounded(c.state.ended.Sub(c.state.began)))
	c.endEpisode()
	c.state.noteLoggedEnd()
	c.log.Info(message, attrs...)
}

// polls is the count in the log for a Cause that was made with First.
type polls int

// IsPollCount reports whether an attribute only says how often the relay has checked a lasting state. JSON has it, and a log for
// people can leave it out.
func IsPollCount(a slog.Attr) bool {
	_, isPolls := a.Value.Any().(polls)
	return isPolls
}

// countAttr returns the value of the attribute count. c.mu is held.
func (c *Cause) countAttr() any {
	if c.texts == 1 {
		return polls(c.state.count)
	}
	return c.state.count
}

// stop keeps the end from being logged that is held back. c.mu is held.
func (c *Cause) stop() {
	if c.end != nil {
		c.end.Stop()
		c.end = nil
	}
}

// text is what tells one occurrence from another.
func text(message string, attrs []any) string {
	return strings.TrimSuffix(message+": "+fmt.Sprintln(attrs...), "\n")
}

func rounded(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

// state is what is known of a cause.
type state struct {
	count     int
	began     time.Time       // its first occurrence; zero: there was none
	ended     time.Time       // when it seemed to be over; zero: it lasts
	told      time.Time       // when its last line was logged
	texts     map[string]bool // that were logged
	returning bool            // it keeps coming back: its next end is held back
	// loggedEnds counts the ends in the log, and isEndLogged says that the last line is one of them.
	loggedEnds  int
	isEndLogged bool
}

func (s *state) noteLoggedEnd() {
	s.loggedEnds++
	s.isEndLogged = true
	s.returning = false
}

// again takes an occurrence, and reports whether it is to be logged; atOnce is how
// many different texts are without a pause.
func (s *state) again(now time.Time, text string, atOnce int) bool {
	if !s.ended.IsZero() && now.Sub(s.ended) >= Every {
		*s = state{}
	}
	first := s.began.IsZero()
	if first {
		*s = state{began: now, texts: map[string]bool{}}
	}
	returned := s.isEndLogged
	if returned { // the log shows another episode, with a count and a duration of its own
		s.isEndLogged = false
		s.returning = s.loggedEnds >= endsAtOnce
		s.began = now
		s.count = 0
	}
	s.count++
	s.ended = time.Time{}
	news := len(s.texts) < atOnce && !s.texts[text]
	if !first && !returned && !news && now.Sub(s.told) < Every {
		return false
	}
	if news {
		s.texts[text] = true
	}
	s.told = now
	return true
}

// end takes the cause's end, and says whether that is to be logged now, or held
// back; neither where it has ended already, or never was.
func (s *state) end(now time.Time) (tell, hold bool) {
	if s.began.IsZero() || !s.ended.IsZero() {
		return false, false
	}
	s.ended = now
	return !s.returning, s.returning
}

// Quiet returns a handler that leaves out what is no warning while the cause is
// returning: each new attempt would report again how well it begins.
func Quiet(next slog.Handler, c *Cause) slog.Handler { return quiet{next, c} }

type quiet struct {
	next  slog.Handler
	cause *Cause
}

func (q quiet) Enabled(ctx context.Context, level slog.Level) bool {
	return q.next.Enabled(ctx, level) && (level >= slog.LevelWarn || !q.cause.Returning())
}

func (q quiet) Handle(ctx context.Context, r slog.Record) error { return q.next.Handle(ctx, r) }

func (q quiet) WithAttrs(attrs []slog.Attr) slog.Handler {
	return quiet{q.next.WithAttrs(attrs), q.cause}
}

func (q quiet) WithGroup(name string) slog.Handler { return quiet{q.next.WithGroup(name), q.cause} }
