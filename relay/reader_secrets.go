package relay

import (
	"bytes"
	"context"
	"slices"

	"outbox-relay/decoder"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// keptSecrets is how many secrets of a table a session remembers.
const keptSecrets = 4

// secrets are those that a session has seen. A secret can be replaced while the slot still holds messages that
// it has signed, so a message is valid if any of its table's secrets has signed it.
type secrets struct {
	// replaced has, by OID, the secrets of each table whose secret has changed, oldest first.
	replaced map[uint32][]event.Proof
	// readAfter was taken before the secrets were last read; nil: they were read only at the start. A transaction
	// that it sees has signed with no newer secret.
	readAfter *outbox.Snapshot
}

// refresh reads the tables' secrets. One that is missing or unreadable adds nothing, and stops nothing.
func (s *secrets) refresh(ctx context.Context, db *database) error {
	now, err := db.table.Now(ctx, db.sql)
	if err != nil {
		return err
	}
	s.readAfter = &now.Snapshot
	for _, table := range db.table.All() {
		switch proof, err := table.ReadProof(ctx, db.sql); {
		case err == nil:
			s.remember(table.Layout, proof)
		case ctx.Err() != nil || passes(err):
			return err
		}
	}
	return nil
}

func (s *secrets) remember(table outbox.Layout, proof event.Proof) {
	known := s.replaced[table.OID]
	if known == nil {
		known = []event.Proof{table.Proof}
	}
	if !slices.ContainsFunc(known, func(p event.Proof) bool { return bytes.Equal(p.Secret, proof.Secret) }) {
		s.replaced[table.OID] = append(known[max(0, len(known)-keptSecrets+1):], proof)
	}
}

// refreshSecrets reads the secrets if the open transaction may have signed with a new one.
func (r *reader) refreshSecrets() error {
	xid := r.decoder.Event.XID
	if read := r.secrets.readAfter; read != nil && read.Visible(xid) {
		return nil
	}
	r.publisher.chain.Flush()
	return r.recorder.visible(r.publisher.ctx, xid, r.secrets.refresh)
}

// decodeWithOtherSecrets decodes a message again that the decoder's secret has not signed. The decoder keeps the
// secret that fits, so the following messages cost nothing extra.
func (r *reader) decodeWithOtherSecrets(data []byte) (decoder.Kind, error) {
	if err := r.refreshSecrets(); err != nil {
		return decoder.Nothing, err
	}
	for _, table := range r.table.All() {
		for _, proof := range r.secrets.replaced[table.Layout.OID] {
			r.decoder.Add(decoder.Table{OID: table.Layout.OID, Naming: table.Naming, Proof: proof})
			if kind, err := r.decoder.Decode(data); err != nil || kind != decoder.BadRequest {
				return kind, err
			}
		}
	}
	return decoder.BadRequest, nil
}
