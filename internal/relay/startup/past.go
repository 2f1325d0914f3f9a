package startup

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// Past carries information from earlier sessions of this process to the next one. Only the goroutine that starts the sessions
// may use the fields that are not atomic.
type Past struct {
	// Halted is true if the relay has stopped at an error, and no session has opened the slot since.
	Halted bool
	// Streamed is true once a session has opened the slot, which shows that the configuration was valid.
	Streamed bool
	// HasReachedSlot is true once a start has passed its checks and asked for the slot's stream, even if only for a lookahead.
	HasReachedSlot bool
	// HasSeenLoss is true if the last session has ended because the stream lacked recent messages.
	HasSeenLoss bool
	// Clearance is that of this relay's last check as a spare. It is nil unless such a check has succeeded lately.
	Clearance *Clearance
	// SlotFailures says where the walsender has failed.
	SlotFailures endpoints.SlotFailures
	// Unreadable describes a slot that can't be read any further, or is nil.
	Unreadable *endpoints.UnreadableSlot
	// Trial says whether an event of the last session is suspected of making NATS close the connection.
	Trial window.Trial
	// Transit remembers this process's last claim of the checkpoint. The next session uses it to tell whether another relay may
	// have run in between. That relay's messages could still be on their way to the stream.
	Claims recovery.Claims
	// Replicated is true if synchronized_standby_slots was in effect during the last session. The standbys then had all WAL
	// before the relay received it.
	Replicated bool
	// LastSent is the commit LSN of the last event that this process read from the slot. See recovery.Facts.
	LastSent pglogrepl.LSN
	// tableSecrets holds the last session's secrets, by table OID. They verify the signatures of logical WAL messages, such as
	// retry requests.
	tableSecrets map[uint32]event.Proof
	// backfillAfter is the last session's Point.BackfillAfter.
	backfillAfter pglogrepl.LSN
	// Unclean is true if the previous process didn't stop cleanly.
	Unclean atomic.Bool
}

// carrySecrets falls back to the last session's secret if a table's secret is now missing or unreadable. The relay needs the
// secret to verify signed WAL messages, such as retry requests.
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
