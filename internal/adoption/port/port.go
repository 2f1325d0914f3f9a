// Package port connects the adopt command in package ops with its implementation in package relay, without adding to the exported API of
// relay.
//
// Package ops calls the exported function relay.Override, with a callback in the context. The callback then receives the implementation,
// as an Adoption.
package port

import (
	"context"

	"outbox-relay/internal/adoption"
)

// Adoption is one run of the adopt command. The methods are documented in relay/internal/startup.
type Adoption interface {
	Prepare(context.Context, adoption.Request) (adoption.Plan, error)
	Apply(ctx context.Context, begin func(step string)) error
	Reread(context.Context) error
	Findings() adoption.Facts
}

// Command takes an Adoption through its steps, and talks to the operator. The Adoption is closed when the Command returns.
type Command func(context.Context, Adoption) error

type commandKey struct{}

// WithCommand returns a context that carries the command. With that context, relay.Override skips its usual work, and passes a new
// Adoption to the command.
func WithCommand(ctx context.Context, command Command) context.Context {
	return context.WithValue(ctx, commandKey{}, command)
}

// FindCommand returns the command that WithCommand has put into the context, or nil.
func FindCommand(ctx context.Context) Command {
	command, _ := ctx.Value(commandKey{}).(Command)
	return command
}
