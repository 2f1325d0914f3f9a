// Package decoder turns the messages of pgoutput (protocol version 1, text format) into events of the
// outbox with their positions. It is pure: bytes go in, and an event, a request for rows or the end of a
// transaction comes out. It does no I/O, and it copies no value that it can point to.
//
// It promises to skip nothing that it doesn't understand: an unknown or damaged message is an error, since
// it could have carried an event. decoder.go decodes what matters to the outbox, and whole.go checks the
// layout of everything else. large.go decodes messages that are too large to hold.
//
// Format: https://www.postgresql.org/docs/current/protocol-logicalrep-message-formats.html
package decoder

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres/charset"
)

// Kind is what a message means to the outbox. It also says which fields of the Decoder are valid.
type Kind uint8

const (
	Nothing    Kind = iota // no event: a type, a change that is no insert, the beginning of a transaction
	Insert                 // a row was inserted into the outbox, or an event emitted without one: Decoder.Event, with Missing and Defect
	Commit                 // a transaction ends: Decoder.End
	Request                // somebody asks to publish rows from the table: Decoder.Request; the last one is at Event.Position
	BadRequest             // a request that can't be read, or doesn't prove the right to ask: Decoder.BadRequest
	Other                  // a row was inserted into a table that the decoder doesn't have, or an event emitted for one: Decoder.Other
)

// ErrMalformed says that a message doesn't follow the protocol. Nobody knows what it carried, so it can't
// be skipped.
var ErrMalformed = errors.New("malformed pgoutput message")

// ErrNoID says that events come without their id, without which they can't be published.
var ErrNoID = errors.New("the id column was renamed or is not published")

// Decoder decodes the messages of one replication session. It must get all of them, in order, since
// pgoutput describes a table only once per session. Not safe for concurrent use.
type Decoder struct {
	// Event is the row of the last Insert. Its bytes point into the message, and those of a bytea payload
	// or of converted text into the decoder. They are valid until the next call of Decode. Its XID, Commit
	// and Position.Commit are those of the open transaction.
	Event event.Event
	// Missing names the columns of the event that WAL doesn't have, because the row was written before the
	// publication listed them.
	Missing []string
	// Defect says which value of the last Insert can't be converted to UTF-8; empty: all can. The bytes in
	// it that are no characters are then written as \x and two hex digits. After DecodeLarge it can also
	// say that the event is too large.
	Defect string
	// Request is what the last Request asks for.
	Request event.Request
	// BadRequest is what is wrong with the last BadRequest.
	BadRequest error
	// End is where the last transaction ends in WAL. It is the LSN to confirm once everything in it is
	// done.
	End pglogrepl.LSN

	first       uint32               // OID of the only or first table
	resumed     event.Position       // see Resume
	tables      map[uint32]*Table    // whose rows are events, by OID
	prefixes    map[string]route     // the same, by the prefixes of logical messages: see event.RequestPrefix and event.EmittedPrefix
	columns     event.Columns        // which columns the events have, and the encoding of text
	relations   map[uint32]*relation // by OID, of all tables in this session: an Insert without one is malformed
	transaction transaction
	bytes       []byte           // the last payload, if it is bytea
	binding     *binding.Binding // the places of all columns
	text        []byte           // the converted values of the last Insert
}

// OtherTable is a table that the decoder doesn't have. It may have joined the relay's since the session began.
type OtherTable struct {
	OID     uint32
	Emitted bool // the event has no row in it
}

// Table is a table whose rows are events.
type Table struct {
	OID          uint32       // of the root if it is partitioned
	Naming       event.Naming // how its ids are written outside of it
	Proof        event.Proof  // checks that a request comes from somebody who may ask
	Predecessors []uint32     // OIDs of tables that it has replaced: their emitted events are its own
	Dropped      bool         // its rows are gone, so its events count as emitted
	RowsOnly     bool         // its requests and emitted events are reported as Other
	named        []byte       // its last id that got a prefix
}

// route says whose logical messages have a prefix.
type route struct {
	table   uint32
	emitted string // the prefix, if the messages are events; empty: they are requests
}

// transaction is the one that is being read, or was read last.
type transaction struct {
	open    bool                    // between Begin and Commit
	all     bool                    // its numbers count the inserts into all tables: see event.AllTables
	ordinal uint64                  // of its last event; the first one has 1, 0: there was none yet
	refused uint64                  // LSN of the last emitted event if that was a BadRequest; otherwise 0
	other   OtherTable              // of the last Other
	begin   pglogrepl.BeginMessage  // kept here, so that a transaction costs no allocation
	commit  pglogrepl.CommitMessage // kept here for the same reason
}

// relation says where the values of a tuple go. It comes from the Relation message, which pgoutput sends
// before the rows of a table.
type relation struct {
	oid      uint32
	name     event.TableName
	table    *Table        // nil: its rows are no events
	replaced bool          // it is a predecessor of the first table, so its rows keep their numbers
	slots    []*[]byte     // for each column of the tuple, its place in Event; nil: not wanted
	missing  []string      // names of the event's columns that the tuple doesn't have
	fields   []event.Field // the places that the tuple doesn't set, which become NULL with each row
	copies   []valueCopy   // for columns that have several places
}

// valueCopy gives a column's value to another of its places.
type valueCopy struct{ from, to *[]byte }

// New returns a decoder for one session. It decodes the events of the table with that OID, and the requests
// that proof accepts.
func New(table uint32, columns event.Columns, proof event.Proof) *Decoder {
	d := &Decoder{first: table, tables: map[uint32]*Table{}, prefixes: map[string]route{}, columns: columns, relations: map[uint32]*relation{}, bytes: []byte{}}
	d.binding = binding.New(columns, &d.Event)
	d.Add(Table{OID: table, Proof: proof})
	return d
}

// Resume says behind which position the session continues. The events of that transaction are numbered as they were then, even
// if the relay had one table and has several now, or the other way round.
func (d *Decoder) Resume(at event.Position) { d.resumed = at }

// countsAll reports how the events of the transaction that commits there are numbered.
func (d *Decoder) countsAll(commit pglogrepl.LSN) bool {
	if at := d.resumed; at.Commit == commit && at.Ordinal > 0 {
		return at.Ordinal&event.AllTables != 0
	}
	return d.columns.Several()
}

// Add adds a table, or says more of one that New has.
func (d *Decoder) Add(t Table) {
	d.tables[t.OID] = &t
	if t.RowsOnly {
		return
	}
	d.prefixes[event.RequestPrefix(t.OID)] = route{table: t.OID}
	for _, oid := range append([]uint32{t.OID}, t.Predecessors...) {
		if prefix := event.EmittedPrefix(oid); oid == t.OID || d.tables[oid] == nil {
			d.prefixes[prefix] = route{t.OID, prefix}
		}
	}
}

// NameInWAL returns the name that a table had at its last insert of this session; empty: there was none.
func (d *Decoder) NameInWAL(oid uint32) event.TableName {
	if rel := d.relations[oid]; rel != nil {
		return rel.name
	}
	return event.TableName{}
}

// Version returns the version of the row of the last Insert, while Event is valid. It is the zero value if WAL doesn't give
// all of the row's values.
func (d *Decoder) Version() rowversion.Version {
	if d.Event.Emitted || d.Event.LeftOut != nil || len(d.Missing) > 0 {
		return rowversion.Version{}
	}
	return rowversion.Version{Digest: d.binding.Digest()}
}

// Other returns the table of the last Other.
func (d *Decoder) Other() OtherTable { return d.transaction.other }

// InTransaction reports whether a transaction is open. A keepalive that comes meanwhile doesn't say how far
// events are read: the rest of the transaction is still to come.
func (d *Decoder) InTransaction() bool { return d.transaction.open }

// Decode decodes one message. data must stay unchanged for as long as Event is used. Every error is final:
// the session can't continue behind it.
func (d *Decoder) Decode(data []byte) (Kind, error) {
	if len(data) == 0 {
		return Nothing, fmt.Errorf("%w: empty", ErrMalformed)
	}
	switch data[0] {
	case 'I':
		return d.insert(data[1:])
	case 'B', 'C', 'R', 'O', 'Y', 'M', 'U', 'D', 'T', 'A':
	default:
		return Nothing, fmt.Errorf("%w: unknown kind %q", ErrMalformed, data[0])
	}
	if !whole(data) {
		return Nothing, fmt.Errorf("%w: %d bytes don't have the layout of kind %q", ErrMalformed, len(data), data[0])
	}
	switch data[0] {
	case 'B':
		return Nothing, d.begin(data)
	case 'C':
		return Commit, d.commit(data)
	case 'R':
		return Nothing, d.relation(data)
	case 'M':
		return d.message(data)
	case 'A':
		// Postgres 18 sends a Stream Abort for a large rolled-back transaction with a savepoint, even with protocol 1.
		// That protocol sends no uncommitted change, so there is nothing to undo.
		return Nothing, nil
	default:
		// Origin, type, and the changes of a publication that once published
		// more than inserts: none inserts an event.
		return Nothing, nil
	}
}

// begin opens a transaction. It checks that commits come in order, because the positions of events depend
// on that.
func (d *Decoder) begin(data []byte) error {
	begin := &d.transaction.begin
	if err := parse(data, begin); err != nil {
		return err
	}
	if d.transaction.open {
		return fmt.Errorf("%w: Begin inside a transaction", ErrMalformed)
	}
	if begin.FinalLSN == 0 || begin.FinalLSN < d.End { // transactions come in the order of their commits
		return fmt.Errorf("%w: Begin: the transaction commits at %s, but the previous one ended at %s", ErrMalformed, begin.FinalLSN, d.End)
	}
	d.transaction.open, d.transaction.ordinal, d.transaction.all = true, 0, d.countsAll(begin.FinalLSN)
	if d.transaction.all {
		d.transaction.ordinal = event.AllTables
	}
	d.Event.Position = event.Position{Commit: begin.FinalLSN, Ordinal: d.transaction.ordinal}
	d.transaction.refused = 0
	d.Event.XID = begin.Xid
	d.Event.Commit = begin.CommitTime
	return nil
}

// commit closes the transaction. Its end will be confirmed to the slot, so every number in the message is
// checked.
func (d *Decoder) commit(data []byte) error {
	commit := &d.transaction.commit
	if err := parse(data, commit); err != nil {
		return err
	}
	if !d.transaction.open || commit.CommitLSN != d.Event.Position.Commit {
		return fmt.Errorf("%w: Commit at %s does not end the open transaction", ErrMalformed, commit.CommitLSN)
	}
	if commit.Flags != 0 || commit.TransactionEndLSN <= commit.CommitLSN {
		return fmt.Errorf("%w: Commit at %s with flags %d ends at %s", ErrMalformed, commit.CommitLSN, commit.Flags, commit.TransactionEndLSN)
	}
	d.transaction.open = false
	d.End = commit.TransactionEndLSN
	return nil
}

// relation stores where the columns of a table go. It finds them by name, so their order in the table
// doesn't matter.
func (d *Decoder) relation(data []byte) error {
	var msg pglogrepl.RelationMessage
	if err := parse(data, &msg); err != nil {
		return err
	}
	rel := &relation{oid: msg.RelationID, slots: make([]*[]byte, len(msg.Columns))}
	rel.name = event.TableName{Schema: d.columns.Charset.Text(msg.Namespace), Table: d.columns.Charset.Text(msg.RelationName)}
	if rel.table = d.tables[msg.RelationID]; rel.table == nil {
		rel.replaced = d.prefixes[event.EmittedPrefix(rel.oid)].table == d.first
		d.relations[msg.RelationID] = rel
		return nil
	}
	for _, field := range d.binding.Fields {
		bound := rel.bind(msg.Columns, field, d.columns.Charset)
		if !bound && field.Usual == "id" {
			if rel.oid == d.first {
				return ErrNoID
			}
			rel = &relation{oid: rel.oid, name: rel.name, slots: make([]*[]byte, len(msg.Columns))} // its inserts are Other
			break
		}
		if !bound {
			rel.missing = append(rel.missing, field.Name)
			rel.fields = append(rel.fields, field)
		}
	}
	d.relations[msg.RelationID] = rel
	return nil
}

// bind finds the column of a field among those of the tuple, and reports whether it is there.
func (r *relation) bind(columns []*pglogrepl.RelationMessageColumn, field event.Field, text charset.Charset) bool {
	for i, column := range columns {
		switch {
		case text.Text(column.Name) != field.Name:
			continue
		case r.slots[i] == nil:
			r.slots[i] = field.Value
		default:
			r.copies, r.fields = append(r.copies, valueCopy{r.slots[i], field.Value}), append(r.fields, field)
		}
		return true
	}
	return false
}

// insert reads the tuple in place, since pglogrepl.Parse would make 29 allocations for it.
func (d *Decoder) insert(data []byte) (Kind, error) {
	rel, err := d.beginInsert(data)
	if err != nil {
		return Nothing, err
	}
	if err := rel.tuple(data[5:]); err != nil {
		return Nothing, err
	}
	if rel.table != nil && d.columns.Charset.Raw() {
		d.convert()
	}
	if rel.table != nil && d.columns.Bytea() {
		if err := d.unhex(); err != nil && !rel.table.Dropped { // nobody can check the types of a dropped table
			return Nothing, err
		}
	}
	return d.endInsert(rel), nil
}

// insertHead is the size of an Insert's OID, the byte N and the number of columns.
const insertHead = 7

// beginInsert returns the relation of an Insert, and clears the parts of the event that its tuple doesn't set.
func (d *Decoder) beginInsert(data []byte) (*relation, error) {
	if len(data) < insertHead || data[4] != 'N' {
		return nil, fmt.Errorf("%w: short Insert", ErrMalformed)
	}
	if !d.transaction.open {
		return nil, fmt.Errorf("%w: Insert outside a transaction", ErrMalformed)
	}
	oid := binary.BigEndian.Uint32(data)
	rel := d.relations[oid]
	if rel == nil {
		return nil, fmt.Errorf("%w: Insert before the Relation of table %d", ErrMalformed, oid)
	}
	for _, field := range rel.fields {
		*field.Value = nil
	}
	d.Defect, d.Event.LeftOut = "", nil
	return rel, nil
}

// endInsert counts a row whose values were read.
func (d *Decoder) endInsert(rel *relation) Kind {
	if rel.table == nil {
		if d.transaction.all || rel.replaced {
			d.transaction.ordinal++
		}
		d.transaction.other = OtherTable{OID: rel.oid}
		return Other
	}
	if d.leftOut(rel.table) {
		return Nothing
	}
	for _, c := range rel.copies {
		*c.to = *c.from
	}
	d.binding.Finish()
	d.Missing, d.Event.Emitted = rel.missing, rel.table.Dropped
	d.name(rel.table)
	d.transaction.ordinal++
	d.Event.Position.Ordinal = d.transaction.ordinal
	return Insert
}

// leftOut reports whether the table had no part in the transaction's numbers: the relay had only the first one then. Its rows
// are among those that are published from the table, as all that were inserted before it joined.
func (d *Decoder) leftOut(t *Table) bool { return !d.transaction.all && t.OID != d.first }

// name writes the event's id as the relay knows it.
func (d *Decoder) name(t *Table) {
	if t.Naming.Applies(d.Event.ID) {
		t.named = append(append(t.named[:0], t.Naming.Prefix...), d.Event.ID...)
		d.Event.ID = t.named
	}
}

// convert converts the event's values to UTF-8. Values that are ASCII stay where they are.
func (d *Decoder) convert() {
	d.text = d.text[:0]
	for _, field := range d.binding.Fields {
		if charset.ASCII(*field.Value) {
			continue
		}
		start := len(d.text)
		text, defect := d.columns.Charset.AppendUTF8(d.text, *field.Value)
		d.text, *field.Value = text, text[start:len(text):len(text)]
		d.noteDefect(field.Name, defect)
	}
}

// noteDefect keeps the event's first defect. An empty one is none.
func (d *Decoder) noteDefect(column, defect string) {
	if defect != "" && d.Defect == "" {
		d.Defect = fmt.Sprintf("column %s has %s", column, defect)
	}
}

// unhex decodes a bytea payload. Its text is \x and hex digits, since the session sets bytea_output to hex.
func (d *Decoder) unhex() (err error) {
	text := d.Event.Payload
	if text == nil {
		return nil
	}
	digits, found := bytes.CutPrefix(text, []byte(`\x`))
	if d.bytes, err = hex.AppendDecode(d.bytes[:0], digits); err != nil || !found {
		return fmt.Errorf("%w: the bytea payload is not in hex", ErrMalformed)
	}
	d.Event.Payload = d.bytes
	return nil
}

// tuple reads TupleData, and puts each wanted column into its place.
func (r *relation) tuple(data []byte) error {
	if n := int(binary.BigEndian.Uint16(data)); n != len(r.slots) {
		return fmt.Errorf("%w: tuple of %d columns, relation of %d", ErrMalformed, n, len(r.slots))
	}
	data = data[2:]
	for i, slot := range r.slots {
		if len(data) == 0 {
			return fmt.Errorf("%w: tuple ends at column %d", ErrMalformed, i)
		}
		var value []byte
		switch kind := data[0]; kind {
		case 'n':
			data = data[1:]
		case 't':
			if len(data) < 5 {
				return fmt.Errorf("%w: tuple ends in column %d", ErrMalformed, i)
			}
			end := 5 + uint64(binary.BigEndian.Uint32(data[1:]))
			if end > uint64(len(data)) {
				return fmt.Errorf("%w: column %d is longer than its message", ErrMalformed, i)
			}
			value, data = data[5:end:end], data[end:]
		default: // 'u' can't be in an insert, 'b' was not asked for
			return fmt.Errorf("%w: column %d has unexpected kind %q", ErrMalformed, i, kind)
		}
		if slot != nil {
			*slot = value
		}
	}
	if len(data) != 0 {
		return fmt.Errorf("%w: %d bytes after the tuple", ErrMalformed, len(data))
	}
	return nil
}

// message decodes a logical message. Anybody can write one, so those with another prefix, and those outside
// a transaction, are ignored. A request counts as one event for each row that it asks for. The message is read in
// place, since pglogrepl would make an allocation for each event without a row.
func (d *Decoder) message(data []byte) (Kind, error) {
	transactional := data[1] == 1
	prefix, block, _ := bytes.Cut(data[10:], []byte{0}) // behind the LSN
	content := block[4:]                                // behind its length
	table, emitted, kind, err := d.routeMessage(transactional, prefix)
	if table == nil {
		return kind, err
	}
	if emitted != "" {
		return d.emit(content, table, emitted, binary.BigEndian.Uint64(data[2:])), nil
	}
	request, err := table.Proof.Open(string(prefix), d.Event.XID, d.Event.Commit, content)
	if err == nil {
		d.Request, err = event.ParseRequest([]byte(d.columns.Charset.Text(string(request)))) // Postgres converts no message
	}
	if d.BadRequest = err; err != nil {
		return BadRequest, nil
	}
	for i, id := range d.Request.IDs {
		d.Request.IDs[i] = table.Naming.Name(id)
	}
	d.transaction.ordinal += uint64(len(d.Request.IDs))
	d.Event.Position.Ordinal = d.transaction.ordinal
	return Request, nil
}

// routeMessage returns the table that a logical message is for, and route.emitted. If the table is nil, kind and err are the result,
// whatever the content is.
func (d *Decoder) routeMessage(transactional bool, prefix []byte) (table *Table, emitted string, kind Kind, err error) {
	to, known := d.prefixes[string(prefix)]
	switch table = d.tables[to.table]; {
	case transactional && !known:
		return nil, "", d.otherMessage(string(prefix)), nil
	case !transactional || d.leftOut(table):
		return nil, "", Nothing, nil
	case !d.transaction.open:
		return nil, "", Nothing, fmt.Errorf("%w: transactional message outside a transaction", ErrMalformed)
	}
	return table, to.emitted, Nothing, nil
}

// otherMessage decodes a message for a table that the decoder doesn't have. An event counts in the transaction's numbers, as a row does: when the
// session that has its table continues in this transaction, the others keep theirs.
func (d *Decoder) otherMessage(prefix string) Kind {
	oid, emitted, ok := event.TableOfPrefix(prefix)
	if !ok {
		return Nothing
	}
	if emitted && d.transaction.all {
		d.transaction.ordinal++
	}
	d.transaction.other = OtherTable{OID: oid, Emitted: emitted}
	return Other
}

// emit decodes the message at lsn as an event that has no row. One that was refused can be decoded again with other secrets.
func (d *Decoder) emit(content []byte, table *Table, prefix string, lsn uint64) Kind {
	if lsn != 0 && lsn == d.transaction.refused {
		d.transaction.ordinal--
	}
	signed := table.Proof
	signed.Since = time.Time{} // no release has ever written one without a signature
	emitted, err := signed.Open(prefix, d.Event.XID, d.Event.Commit, content)
	if err == nil {
		err = d.Event.ReadEmitted(emitted)
	}
	if d.transaction.refused = 0; err != nil {
		d.transaction.refused = lsn
	}
	return d.endEmitted(table, err)
}

// endEmitted counts an emitted event. It does so even if err says why it is refused: an earlier session may have had its secret, and
// the following events must keep their positions.
func (d *Decoder) endEmitted(table *Table, err error) Kind {
	d.transaction.ordinal++
	d.Event.Position.Ordinal = d.transaction.ordinal
	if d.BadRequest = err; err != nil {
		return BadRequest
	}
	d.Missing, d.Defect, d.Event.LeftOut = nil, "", nil
	d.name(table)
	return Insert
}

// parse decodes a message with pglogrepl. The caller has checked with whole that it is complete: pglogrepl
// panics on some messages that aren't (RelationMessage.Decode indexes before it checks).
func parse(data []byte, msg pglogrepl.MessageDecoder) error {
	if err := msg.Decode(data[1:]); err != nil {
		return fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return nil
}
