package startup

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/store/tableset"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/sink/window"
)

// Past carries information from earlier sessions of this process to the next one. Only the goroutine that starts the sessions
// may use the fields that are not atomic.
type Past struct {
	// Halted is true if the relay has stopped at an error, and no session has opened the slot since.
	Halted bool
	// Streamed is true once a session has opened the slot, which shows that the configuration was valid.
	Streamed bool
	// Unreadable describes a slot that can't be read any further, or is nil.
	Unreadable *endpoints.UnreadableSlot
	// Trial says whether an event of the last session is suspected of making NATS close the connection.
	Trial window.Trial
	// Transit describes the last time that this process took ownership of the checkpoint. It helps to decide whether messages
	// of earlier sessions can still reach the stream.
	Transit transit.History
	// Replicated is true if, in the last session, Postgres sent the relay only WAL that its standbys already had
	// (synchronized_standby_slots).
	Replicated bool
	// LastSent is the commit LSN of the last event that this process read from the slot. See recovery.Facts.
	LastSent pglogrepl.LSN
	// tableSecrets holds the last session's signing secrets, by table OID.
	tableSecrets map[uint32]event.Proof
	// Unclean is true if the previous process didn't stop cleanly.
	Unclean atomic.Bool
}

// carrySecrets reuses the last session's signing secret for each table whose secret is now missing or unreadable.
func (p *Past) carrySecrets(tables *tableset.Set) {
	secrets := map[uint32]event.Proof{}
	for _, m := range tables.Members {
		layout := &m.Table.Layout
		if last := p.tableSecrets[layout.OID]; layout.Proof.Secret == nil && last.Secret != nil {
			layout.Proof = last
			m.SecretHidden = false
		}
		secrets[layout.OID] = layout.Proof
	}
	p.tableSecrets = secrets
}
