package provenance

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/sink/route"
)

// Facts are those of one slot.
type Facts struct {
	// Database identifies the database in which the OIDs and transaction ids hold. A restored dump has other ones.
	Database string `json:"database,omitempty"`
	// DatabaseOID is the database's OID at the last start. CREATE DATABASE with a TEMPLATE changes it, and keeps the OIDs of the tables.
	DatabaseOID uint32 `json:"database_oid,omitempty"`
	// SourceNames is nil until a session has recorded them.
	SourceNames *SourceNames `json:"source_names,omitempty"`
	// MovedTo is where adopt has last declared that a copy of the database replaces its original, or nil.
	MovedTo *Place  `json:"moved_to,omitempty"`
	Tables  []Table `json:"tables,omitempty"`
	Losses  []Loss  `json:"losses,omitempty"`
	// Holes, ConsumersAhead and ConsumerWatch are the findings of package audit. Each has its own key, which an older release leaves alone.
	Holes          []Hole          `json:"holes,omitempty"`
	ConsumersAhead []ConsumerAhead `json:"consumers_ahead,omitzero"`
	ConsumerWatch  *ConsumerWatch  `json:"refill,omitempty"`
	// UncheckedMessages has the sequences at which the audit couldn't finish its search for a hole.
	UncheckedMessages []uint64 `json:"unchecked_messages,omitzero"`
	// ConsumersAccepted is when an operator last accepted ConsumersAhead. Unlike Accepted, no repair sets it.
	ConsumersAccepted time.Time `json:"consumers_accepted,omitzero"`
	// Incidents has the latest incident of each kind. An operator has accepted those up to IncidentsAccepted, which no repair sets.
	Incidents         map[GapKind]Incident `json:"incidents,omitempty"`
	IncidentsAccepted time.Time            `json:"incidents_accepted,omitzero"`
	// UnreadInserts is keyed by the tables' OIDs.
	UnreadInserts map[uint32]UnreadInserts `json:"unread_inserts,omitzero"`
	// IsLossAnnounced says that `adopt --stream-lost` has begun and not ended: see AnnounceLoss.
	IsLossAnnounced *bool `json:"loss_announced,omitempty"`
	// HasEmitted says that the relay has read an event without a row.
	HasEmitted bool `json:"emitted,omitempty"`
	// FlagsFollowers says that outbox_relay_holds shows which of its events are unpublished followers.
	FlagsFollowers bool `json:"flags_followers,omitempty"`
	// SlotGap is the latest time in which such events may have been lost, or nil.
	SlotGap *SlotGap `json:"slot_gap,omitempty"`
	// WALSkipped is when a start or adopt last found that some WAL will never be read, whether or not the outbox has emitted.
	WALSkipped time.Time `json:"wal_skipped,omitzero"`
	// Standstill dates the beginning of a SlotGap.
	Standstill Standstill `json:"standstill,omitzero"`
	// Accepted is when an operator last accepted all gaps in the stream; zero: none has.
	Accepted Moment `json:"accepted,omitzero"`
	// LastReplay is set by `verify --repair --all` on a work queue or interest stream. Otherwise it is zero.
	LastReplay LastReplay `json:"last_replay,omitzero"`
	// Missed is when an operator last let the relay continue without rows that its slot has missed; zero: none has.
	Missed time.Time `json:"missed,omitzero"`
	// Returns says by name when a table last came back with pending rows, for which OUTBOX_BACKFILL=false made no backfill.
	Returns map[string]time.Time `json:"returns,omitempty"`
	// LeftOutRows describes the rows that OUTBOX_BACKFILL=false has left pending.
	LeftOutRows LeftOutRows `json:"left_out_rows,omitzero"`
	// IsBackfillOrdered says that adopt has left missed rows to the first start of the next slot.
	// No start clears it, since any later slot needs a backfill, too. Only a move that finds no unpublished rows does.
	IsBackfillOrdered *bool `json:"backfill_ordered,omitempty"`
	// Takeover is the id of the Postgres cluster for which adopt has begun to take the stream over. It is empty once adopt has finished.
	Takeover *string `json:"takeover,omitempty"`
	// Adopted is set by the adopt command, and cleared by the relay's next start.
	Adopted *Adopted `json:"adopted,omitempty"`
	// UndoneUntil is the stream's last sequence at the time when undone or unchecked events were last found. The status command would take
	// their messages for another publisher's, and uses this value to avoid that false alarm. It is set to 0 when another publisher is found.
	UndoneUntil *uint64 `json:"undone_until,omitempty"`
	// Repaired is when a repair last left no event missing; zero: none has.
	Repaired time.Time `json:"repaired,omitzero"`
	// Streams have acknowledged events with OUTBOX_STREAM_MODE=any, the latest last.
	Streams []string `json:"streams,omitempty"`
	// Subjects has the subjects that these streams are expected to have. A stream that was retired has none.
	Subjects map[string][]string `json:"subjects,omitempty"`
	// Mappings are the subjects that have reached one of these streams without being known as its own, the latest last.
	Mappings []route.Mapping `json:"mappings,omitempty"`
	// Publisher is about other publishers in a stream of the relay's own; nil: none was ever seen.
	Publisher *Publisher `json:"publisher,omitempty"`
	// Blockage and Sightings are the relay's observations for commands on other machines: see observations.go.
	Blockage  *Blockage            `json:"blockage,omitempty"`
	Sightings map[string]time.Time `json:"sightings,omitzero"`
	// FailedStart says why a relay that is running doesn't read the slot. Unlike Blockage, it isn't tied to a walsender.
	FailedStart *Blockage `json:"failed_start,omitempty"`
}

// Moment is one point in Postgres and in the stream.
type Moment struct {
	At       time.Time `json:"at,omitzero"`        // by Postgres's clock
	XID      int64     `json:"xid,omitempty"`      // the first transaction after it; 0: it isn't known
	Sequence uint64    `json:"sequence,omitempty"` // the last message before it
}

// Table has the facts of one table.
type Table struct {
	OID  uint32 `json:"oid"`
	Name string `json:"name"` // quoted for SQL, as at the last start

	// Rows that were done before Began were never the relay's, and those that were done after Since were. For rows in between, nothing
	// was recorded: the table has left and joined again, was restored, got another id, or is older than the facts.
	Began Moment `json:"began"`
	Since Moment `json:"since"`
	// LeftOut says that the rows which were pending at Since were not published.
	LeftOut bool `json:"left_out,omitempty"`
	// Backfills says that the last start wanted all pending rows, so that those which were left out earlier are a problem.
	Backfills bool `json:"backfills,omitempty"`
	// Away says that the table wasn't among the relay's at the last start.
	Away bool `json:"away,omitempty"`
	// TakenOut is when a start first found that OUTBOX_TABLE no longer names the table. It is zero while it does.
	TakenOut time.Time `json:"taken_out,omitzero"`

	// Keeps says that published rows stay pending. KeptUntil is when that last ended.
	Keeps     bool   `json:"keeps,omitempty"`
	KeptUntil Moment `json:"kept_until,omitzero"`

	// IDColumn and Content say how a row makes its message. Messages up to the sequence Remapped were made with another Content.
	IDColumn string `json:"id_column"`
	Content  string `json:"content"`
	Remapped uint64 `json:"remapped,omitempty"`

	// Names are the prefixes that the table's ids have had, oldest first. That of the first table is empty.
	Names []Name `json:"names"`
}

// Name is a prefix of ids, with the moment from which messages had it.
type Name struct {
	Prefix string `json:"prefix"`
	Since  Moment `json:"since"`
}

// Loss is a range of sequences whose messages the stream has lost.
type Loss struct {
	First uint64    `json:"first"`
	Last  uint64    `json:"last"`
	At    time.Time `json:"at"`
	// Reused says that the stream gives these sequences again, as after a restore.
	Reused bool `json:"reused,omitempty"`
}

// Prefix returns the prefix of a table's ids.
func Prefix(t outbox.Table) string {
	if t.Naming.First {
		return ""
	}
	return t.Naming.Prefix
}

// Content describes the settings and types on which a row's payload and creation time depend.
func Content(t outbox.Table) string {
	c := t.Columns
	types := t.Mapping().Types
	text := pgtime.ZoneName(c.Zone)
	for _, name := range append([]string{c.Name("created_at"), c.Name("payload")}, c.PayloadColumns...) {
		text += fmt.Sprintf(" %q %s %q", name, types[name], c.PayloadNames[name])
	}
	for _, constant := range c.PayloadConstants { // in ASCII, since the database's encoding may lack its characters
		text += fmt.Sprintf(" %+q %+q %t %d", constant.Name, constant.Value, constant.IsNumber, constant.After)
	}
	return text
}

// Find returns the facts of a table that has its layout; nil if there are none.
func (f *Facts) Find(t outbox.Table) *Table {
	i := slices.IndexFunc(f.Tables, func(known Table) bool { return known.OID == t.Layout.OID || known.OID == 0 && known.Name == t.String() })
	if i < 0 {
		return nil
	}
	return &f.Tables[i]
}

// forgetDatabase removes what holds only in the database in which it was recorded.
func (f *Facts) forgetDatabase() {
	f.Accepted.XID = 0
	f.LeftOutRows = LeftOutRows{}
	for i := range f.Tables {
		t := &f.Tables[i]
		t.OID = 0
		t.Began.XID = 0
		t.Since.XID = 0
		t.KeptUntil.XID = 0
		t.Names = slices.Clone(t.Names)
		for j := range t.Names {
			t.Names[j].Since.XID = 0
		}
	}
}

// Start describes the start of a session, at which every message of earlier sessions is accounted for.
type Start struct {
	Now     Moment
	Members []outbox.Table // all tables of the session
	Usable  []outbox.Table // those whose columns are known
	Roster  []uint32       // the OIDs of the tables that the relay still knows, including those that were renamed or unpublished
	LeftOut bool           // pending rows of a table that joins now are not published
	// Earlier is when the relay began, if it has published before there were facts; otherwise nil.
	Earlier *Moment
}

// noteStart brings the tables up to date.
func (f *Facts) noteStart(s Start) {
	members := map[uint32]bool{}
	for _, t := range s.Members {
		members[t.Layout.OID] = true
		if f.Find(t) == nil {
			began := s.Now
			if s.Earlier != nil {
				began = *s.Earlier
			}
			f.Tables = append(f.Tables, Table{Name: t.String(), Began: began, Names: []Name{{Prefix(t), began}}})
		}
		f.Find(t).noteMember(t, s)
	}
	for i := range f.Tables {
		known := &f.Tables[i]
		known.Away = !members[known.OID]
		if !known.Away || slices.Contains(s.Roster, known.OID) {
			known.TakenOut = time.Time{}
		} else if known.TakenOut.IsZero() {
			known.TakenOut = s.Now.At
		}
	}
	for _, t := range s.Usable {
		if known := f.Find(t); known != nil {
			known.noteMapping(t, s)
		}
	}
}

func (known *Table) noteMember(t outbox.Table, s Start) {
	if isNew := known.Since.At.IsZero(); isNew || known.Away {
		known.Since = s.Now
		known.LeftOut = s.LeftOut
	} else if known.OID == 0 {
		known.Since = s.Now
	}
	known.OID = t.Layout.OID
	known.Name = t.String()
	known.Backfills = !s.LeftOut
	if known.Names[len(known.Names)-1].Prefix != Prefix(t) {
		known.Names = append(known.Names, Name{Prefix(t), s.Now})
	}
}

func (known *Table) noteMapping(t outbox.Table, s Start) {
	id := t.Columns.Name("id")
	content := Content(t)
	keeps := t.Mode == outbox.Keep
	if known.IDColumn != "" && known.IDColumn != id {
		known.Since = s.Now
	}
	if known.Content != "" && known.Content != content {
		known.Remapped = s.Now.Sequence
	}
	if known.Keeps && !keeps {
		known.KeptUntil = s.Now
	}
	known.IDColumn = id
	known.Content = content
	known.Keeps = keeps
}

// Namer gives the ids of messages the prefixes that their tables have now.
type Namer map[string][]formerName

type formerName struct {
	after  uint64 // the sequence
	prefix string // of today
}

// NewNamer returns the namer of these tables. It is empty if no table has had another prefix.
func (f *Facts) NewNamer(tables []outbox.Table) Namer {
	namer := Namer{}
	hasRenames := false
	for _, t := range tables {
		known := f.Find(t)
		if known == nil {
			continue
		}
		for _, name := range known.Names {
			namer[name.Prefix] = append(namer[name.Prefix], formerName{name.Since.Sequence, Prefix(t)})
			hasRenames = hasRenames || name.Prefix != Prefix(t)
		}
	}
	if !hasRenames {
		return nil
	}
	return namer
}

// Name returns the present form of the id of the message at a sequence. Two tables can have had one name, at different times.
func (n Namer) Name(id string, sequence uint64) string {
	prefix, own := event.CutTable(id)
	if len(n[prefix]) == 0 {
		return id
	}
	owner := n[prefix][0]
	for _, other := range n[prefix][1:] {
		if other.after < sequence && (other.after >= owner.after || owner.after >= sequence) {
			owner = other
		}
	}
	return owner.prefix + own
}

// KeepsRows reports whether the last relay had OUTBOX_AFTER_PUBLISH=keep.
func (f *Facts) KeepsRows() bool {
	return slices.ContainsFunc(f.listLastTables(), func(t Table) bool { return t.Keeps })
}
