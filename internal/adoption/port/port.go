// Package port lets package ops run an adoption. The work is done inside package relay, whose exported API must not grow.
package port

import (
	"context"
	"log/slog"

	"outbox-relay/internal/adoption"
)

// Adoption is one run of the adopt command. The methods are documented in relay/internal/startup.
type Adoption interface {
	Prepare(context.Context, adoption.Request) (adoption.Plan, error)
	Apply(ctx context.Context, begin func(step string)) error
	Reread(context.Context) error
	Findings() adoption.Facts
	Close()
}

// NewAdoption returns an Adoption, which the caller must close. The config must be a relay.Config. Package relay sets this variable.
var NewAdoption func(config any, log *slog.Logger) Adoption
