package startup

import (
	"context"
	"regexp"
	"strconv"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery/adoption"
)

// This file finds the tables whose ids come from a counter. After a restore, such a counter generates ids that consumers have already
// seen.

// countedID matches an id that seems to come from a counter, such as 42 or evt_42. It matches no UUID or ULID.
var countedID = regexp.MustCompile(`^\D*\d{1,19}$`)

// idUsage collects which ids each table has used, according to the stream's last messages. Its maps are keyed by the table's name. The
// zero value is ready to use.
type idUsage struct {
	// highest maps each table to its highest integer id.
	highest map[string]int64
	// looksGenerated is true for each table that has an id like 42 or evt_42.
	looksGenerated map[string]bool
}

func (u *idUsage) add(tables outbox.Table, ids []string) {
	if u.highest == nil {
		u.highest = map[string]int64{}
		u.looksGenerated = map[string]bool{}
	}
	for _, part := range tables.Parts(ids) {
		name := part.Table.String()
		for _, id := range part.IDs {
			u.looksGenerated[name] = u.looksGenerated[name] || countedID.MatchString(id)
			if n, err := strconv.ParseInt(id, 10, 64); err == nil {
				u.highest[name] = max(u.highest[name], n)
			}
		}
	}
}

func (a *Adoption) readCounters(ctx context.Context, used idUsage) (counters []adoption.Counter, _ error) {
	d := newDiagnosis(a.conns)
	for _, table := range a.conns.DB.Table.All() {
		name := table.String()
		var sequence adoption.Sequence
		_, err := d.read(ctx, table, func() (err error) {
			sequence, err = inspect.FindIDSequence(ctx, a.conns.DB.SQL, table)
			return err
		})
		if err != nil {
			return nil, err
		}
		counter := adoption.Counter{Table: name, HasIntegerIDs: inspect.HasIntegerIDs(table), Sequence: sequence,
			HighestID: max(used.highest[name], a.earlier.HighestIDs[name])}
		if sequence.Name != "" || counter.HasIntegerIDs || used.looksGenerated[name] {
			counters = append(counters, counter)
		}
	}
	return counters, nil
}

// noteAdopted saves the highest ids that the messages have shown. A second adopt can't find them again, since the checkpoint will have
// moved past those messages.
func (a *Adoption) noteAdopted(ctx context.Context) error {
	f := a.Findings()
	adopted := provenance.Adopted{AwaitsStart: true, MayBeSetBack: f.Database.MayBeSetBack, HasUnknownIDs: f.MayLackHighestID(),
		HighestIDs: map[string]int64{}}
	for _, counter := range f.Database.Counters {
		adopted.HighestIDs[counter.Table] = counter.HighestID
	}
	return a.note(ctx, func(r *provenance.Record, ctx context.Context) error { return r.NoteAdopted(ctx, adopted) })
}
