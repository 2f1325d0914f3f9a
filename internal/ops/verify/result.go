package verify

import (
	"slices"

	"outbox-relay/checkpoint/provenance"
)

// Result is a report with the rows that a repair sends.
type Result struct {
	// HasUnjudgedHole says that a recorded hole begins where retention may also have removed messages, so verify can't tell
	// which were lost.
	HasUnjudgedHole bool

	Report   Report
	CaughtUp bool  // the relay had passed the commits of all rows before the stream's end was read
	Repairs  int64 // how many rows EachRepair visits
	// Unconfirmed says that more rows seem missing than messages are gone, so that only an explicit choice sends them.
	Unconfirmed bool
	Began       provenance.Moment // before anything was read
	Facts       *provenance.Record

	absent   *sorter         // rows without a message, oldest first
	doubts   []Doubt         // those of the rows that a repair sends; the empty one is that of a missing row
	promoted map[string]bool // rows with another doubt that a hole has proved missing
	listed   []string        // by ListRepairs
}

// EachRepair visits the ids of the rows to send, oldest first. It can be called once.
func (r *Result) EachRepair(visit func(id string) error) error {
	if r.listed != nil {
		for _, id := range r.listed {
			if err := visit(id); err != nil {
				return err
			}
		}
		return nil
	}
	return r.absent.drain(func(row entry) error {
		if slices.Contains(r.doubts, row.doubt) || r.promoted[row.id] && len(r.doubts) > 0 {
			return visit(row.id)
		}
		return nil
	})
}

// ListRepairs reads the same ids into memory. EachRepair can follow it.
func (r *Result) ListRepairs() (ids []string, err error) {
	err = r.EachRepair(func(id string) error {
		ids = append(ids, id)
		return nil
	})
	r.listed = ids
	return ids, err
}

// Close removes the temporary files.
func (r *Result) Close() { r.absent.close() }
