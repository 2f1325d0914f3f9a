package pipeline

import (
	"bytes"
	"slices"

	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

// keptSecrets is how many replaced secrets of a table a session remembers.
const keptSecrets = 20

// secrets holds the keys for checking the signatures of logical messages.
//
// It remembers replaced keys, since the slot can still hold messages that were signed with them. It can't rely on the database
// for that: the database keeps an old key after a proper rotation, but not if the key was simply overwritten.
type secrets struct {
	// tables lists the tables whose signed messages the decoder accepts.
	tables []outbox.Table
	// proofs holds the signing keys that were reloaded during this session, by table OID.
	proofs map[uint32]event.Proof
	// readAfter is a snapshot taken just before the signing keys were last reloaded, or nil before the first reload.
	// Transactions that are visible in this snapshot need no further reload.
	readAfter *outbox.Snapshot
}

func (s *secrets) proofOf(table outbox.Table) event.Proof {
	if proof, ok := s.proofs[table.Layout.OID]; ok {
		return proof
	}
	return table.Layout.Proof
}

// mergeProofs adds a table's previously known signing secrets to present.Retired, and returns the result. It adds no more once
// that list has keptSecrets entries.
func mergeProofs(present, earlier event.Proof) event.Proof {
	for _, old := range append([]event.Proof{{Secret: earlier.Secret}}, earlier.Retired...) {
		isSame := func(p event.Proof) bool { return bytes.Equal(p.Secret, old.Secret) }
		if len(present.Retired) < keptSecrets && !isSame(present) && !slices.ContainsFunc(present.Retired, isSame) {
			present.Retired = append(present.Retired, old)
		}
	}
	return present
}

// refreshSecrets reloads the signing secrets and passes them to the decoder. It does so only if the transaction that is being
// decoded may have used a secret that the relay hasn't read yet.
func (r *reader) refreshSecrets() error {
	xid := r.decoder.Event.XID
	if read := r.secrets.readAfter; read != nil && read.Visible(xid) {
		return nil
	}
	if err := r.prepareLookup(); err != nil {
		return err
	}
	proofs, before, err := r.catalog.Secrets(r.publisher.ctx, r.secrets.tables)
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

// decodeWithPresentSecrets reloads the signing secrets, and decodes the message again. It is called when no known secret
// matches a message's signature.
func (r *reader) decodeWithPresentSecrets(data []byte) (decoder.Kind, error) {
	if err := r.refreshSecrets(); err != nil {
		return decoder.Nothing, err
	}
	return r.decoder.Decode(data)
}
