package inbox

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"time"

	"outbox-relay/inbox/internal/core"
)

// repeatInterval is how often a record about a lasting wait is repeated.
const repeatInterval = 30 * time.Second

// logRarely logs a record, unless the same one was logged lately. Only Run's goroutine may call it.
func (p *process) logRarely(level slog.Level, message string, args ...any) {
	maps.DeleteFunc(p.loggedAt, func(_ string, at time.Time) bool { return time.Since(at) >= repeatInterval })
	record := message + fmt.Sprint(args...)
	if _, isRecent := p.loggedAt[record]; !isRecent {
		p.loggedAt[record] = time.Now()
		p.log.Log(context.Background(), level, message, args...)
	}
}

func (p *process) explainWait(wait core.Explain) {
	switch wait.Cause {
	case core.OtherHolder:
		p.logRarely(slog.LevelInfo, "waiting for an older message, which is still on its way or was delivered to another process")
	case core.OtherReader:
		p.logRarely(slog.LevelWarn, "events wait, since another client pulls from this durable consumer: stop that client, or give it a durable consumer of its own")
	case core.OthersSubject:
		p.logRarely(slog.LevelInfo, "leaving the next event to a process that has its subject")
	case core.UnwantedSubject:
		p.logRarely(slog.LevelWarn, "events wait, since no running process has the next one's subject. Unless you start one, that subject is taken out of the filter in about 30 s",
			"subject", wait.Subject)
	case core.Silence:
		// A pull that NATS doesn't permit shows only in the connection's last error.
		p.logRarely(slog.LevelWarn, "waiting for NATS, which hasn't answered a pull", "last_error", p.api.nc.LastError())
	case core.FullWindow:
		p.logRarely(slog.LevelWarn, "all events wait, since failing ones and those behind them fill the window")
	case core.LostAcks:
		p.logRarely(slog.LevelWarn, "a message keeps coming after its ack: check that the NATS user may publish to $JS.ACK.>")
	}
}
