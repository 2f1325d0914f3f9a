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

// Past has the facts that earlier sessions of this process have established. Fields that are not atomic belong to the
// supervisor's goroutine.
type Past struct {
	Halted       bool                      // the relay has halted, and no session has opened the slot since
	Streamed     bool                      // a session has opened the slot, so the configuration was right once
	Unreadable   *endpoints.UnreadableSlot // a slot that can't be read any further; nil: none is known
	Trial        window.Trial              // how the first event of the last session fared when it was sent alone
	Transit      transit.History           // its last claim
	Replicated   bool                      // the last session's server sent only what its standbys had: see recovery.Facts
	LastSent     pglogrepl.LSN             // see recovery.Facts
	tableSecrets map[uint32]event.Proof    // of the last session's tables, by OID
	Unclean      atomic.Bool               // the process before this one didn't stop cleanly: see Status.Restart
}

// carrySecrets gives tables whose secret is gone or hidden the one that the last session had.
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
