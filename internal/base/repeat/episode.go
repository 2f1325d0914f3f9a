package repeat

import (
	"context"
	"sync/atomic"
)

// Episode is the time from a cause's first log line to its end. Safe for concurrent use.
type Episode struct{ hasEnded atomic.Bool }

type episodeKey struct{}

// EpisodeOf takes the context that a slog.Handler gets with a record. It returns nil unless a Cause has logged that record.
func EpisodeOf(ctx context.Context) *Episode {
	episode, _ := ctx.Value(episodeKey{}).(*Episode)
	return episode
}

// HasEnded is false for nil.
func (e *Episode) HasEnded() bool { return e != nil && e.hasEnded.Load() }

// continueEpisode returns the context for the cause's next line. c.mu is held.
func (c *Cause) continueEpisode() context.Context {
	if c.episode == nil {
		c.episode = new(Episode)
	}
	return context.WithValue(context.Background(), episodeKey{}, c.episode)
}

// endEpisode is called with c.mu held.
func (c *Cause) endEpisode() {
	if c.episode != nil {
		c.episode.hasEnded.Store(true)
		c.episode = nil
	}
}
