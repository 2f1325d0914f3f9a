package pipeline

import (
	"bytes"
	"slices"

	"outbox-relay/decoder"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// keptSecrets is how many replaced secrets of a table a session remembers.
const keptSecrets = 20

// secrets are those that a session has seen. A secret can be replaced while the slot still holds messages that
// it has signed. The database keeps it after a rotation; after any other change, only the session does.
type secrets struct {
	// tables are those whose signed messages the decoder takes.
	tables []outbox.Table
	// proofs has, by OID, the proofs that were read since the start.
	proofs map[uint32]event.Proof
	// readAfter was taken before the secrets were last read; nil: they were read only at the start. A transaction
	// that it sees has signed with no newer secret.
	readAfter *outbox.Snapshot
}

func (s *secrets) proofOf(table outbox.Table) event.Proof {
	if proof, ok := s.proofs[table.Layout.OID]; ok {
		return proof
	}
	return table.Layout.Proof
}

// mergeProofs adds those secrets of the earlier proof to the present one that it doesn't list.
func mergeProofs(present, earlier event.Proof) event.Proof {
	for _, old := range append([]event.Proof{{Secret: earlier.Secret}}, earlier.Retired...) {
		isSame := func(p event.Proof) bool { return bytes.Equal(p.Secret, old.Secret) }
		if len(present.Retired) < keptSecrets && !isSame(present) && !slices.ContainsFunc(present.Retired, isSame) {
			present.Retired = append(present.Retired, old)
		}
	}
	return present
}

// refreshSecrets gives the decoder the present secrets if the open transaction may have signed with a new one.
func (r *reader) refreshSecrets() error {
	xid := r.decoder.Event.XID
	if read := r.secrets.readAfter; read != nil && read.Visible(xid) {
		return nil
	}
	r.publisher.sender.Flush()
	proofs, before, err := r.catalog.Secrets(r.publisher.ctx, xid, r.secrets.tables)
	if err != nil {
		return err
	}
	r.secrets.readAfter = before
	for _, table := range r.secrets.tables {
		if proof, read := proofs[table.Layout.OID]; read {
			r.secrets.proofs[table.Layout.OID] = mergeProofs(proof, r.secrets.proofOf(table))
		}
		r.decoder.Add(decoder.Table{OID: table.Layout.OID, Naming: table.Naming, Proof: r.secrets.proofOf(table)})
	}
	return nil
}

// decodeWithPresentSecrets decodes a message again that none of the decoder's secrets has signed.
func (r *reader) decodeWithPresentSecrets(data []byte) (decoder.Kind, error) {
	if err := r.refreshSecrets(); err != nil {
		return decoder.Nothing, err
	}
	return r.decoder.Decode(data)
}
