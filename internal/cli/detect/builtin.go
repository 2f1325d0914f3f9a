package detect

import (
	"context"
	"strings"

	"outbox-relay/internal/inspect"
)

// builtInWithOwnSchema is the name that keeps the built-in table away from the application's schema tool.
const builtInWithOwnSchema = "outbox.events"

// proposeBuiltIn completes the proposal for a table that migrate will create. Other relays may have the default slot and stream.
func (s *survey) proposeBuiltIn(ctx context.Context) error {
	if err := s.chooseSlot(ctx); err != nil {
		return err
	}
	s.readNATS(ctx) // there is no poller to compare with, so a failure is left to doctor
	s.separateTakenStreams()
	if err := s.avoidTakenStreams(ctx); err != nil || s.valueOf(TableVariable) == builtInWithOwnSchema {
		return err
	}
	neighbours, err := inspect.FindNeighbours(ctx, s.conn, "public", strings.TrimPrefix(s.valueOf(TableVariable), "public."))
	if neighbours.ShareSchema {
		s.warn("the built-in table would share the schema public with your tables, where a schema tool can drop it. "+
			"If you use one, run init again with --table %s; see docs/frameworks.md", builtInWithOwnSchema)
	}
	return err
}
