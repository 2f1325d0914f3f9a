package cli

import (
	"context"
	"io"
	"sync"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
)

// recheckEvery is how often a relay that stays up checks an invalid configuration or an unusable HTTP address.
const recheckEvery = 2 * time.Second

// loadConfigOrFallback reads the environment. If it is invalid and OUTBOX_ON_FATAL is wait, the result is
// config.Fallback, and valid is false.
func loadConfigOrFallback(std streams) (cfg config.Config, valid bool, err error) {
	if cfg, err = loadConfig(std.err, false); err == nil {
		return cfg, true, nil
	}
	if fallback, ok := config.Fallback(err); ok {
		return fallback, false, nil
	}
	return cfg, false, err
}

// awaitValidConfig serves a halted relay until the configuration is valid, and returns that. The environment
// can't change, but the files that it names can. The only error is the end of ctx.
func awaitValidConfig(ctx context.Context, fallback config.Config, build Build, std streams) (cfg config.Config, err error) {
	p := newProcess(build, std, newLogger(fallback.Log, std.err).Handler())
	halted, stop := context.WithCancel(ctx)
	var serving sync.WaitGroup
	serving.Go(func() { _ = serveRelay(halted, fallback, ops.NewJournal(p.log), p) }) // a relay that stays up returns nil
	defer serving.Wait()
	defer stop()
	err = wait.Until(ctx, recheckEvery, func() (bool, error) {
		var invalid error
		cfg, invalid = loadConfig(io.Discard, false)
		return invalid == nil, nil
	})
	return cfg, err
}

// keepServing serves HTTP until ctx ends, and tries again whenever that fails.
func keepServing(ctx context.Context, server *ops.Server, addr string, board *problem.Board) {
	defer board.Cause(problem.HTTPUnserved).Forget()
	for ctx.Err() == nil {
		listener, err := listenHTTP(addr)
		if err == nil {
			board.Clear(problem.HTTPUnserved, "")
			err = server.Run(ctx, listener)
		}
		if ctx.Err() == nil {
			board.Raise(problem.HTTPUnserved, "", "error", err)
			_ = wait.For(ctx, recheckEvery)
		}
	}
}
