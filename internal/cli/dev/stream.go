package dev

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// While dev runs, its slot owns the stream, so `run` refuses it. At a stop, the stream goes to the slot of `run`. These keys of
// the metadata then show that dev has used it, and whether anybody has published since.
const (
	devSlotKey = "outbox-relay.dev-slot"
	devLastKey = "outbox-relay.dev-last-sequence"
)

// These keys name the outbox that dev has last published to the stream, and its table's OID. Dev writes nothing of the kind
// to the database, where it would show in dumps of the schema.
const (
	devOutboxKey = "outbox-relay.dev-outbox"
	devTableKey  = "outbox-relay.dev-table"
)

// duplicateWindow is the shortest that NATS accepts. An event whose id is in use again waits this long.
const duplicateWindow = 100 * time.Millisecond

// stream is dev's own connection to NATS.
type stream struct {
	client    *sink.Client
	configure func(replication.System) sink.Config
	config    sink.Config // of the chosen stream, with dev as its owner
	runSlot   string
	taken     sink.StreamConfig // as of the last take; zero: there was none
}

// openStream prints why it waits for NATS. Afterwards, the relay reports an outage.
func openStream(ctx context.Context, c relay.Config, out *Printer) (*stream, error) {
	var isOpen atomic.Bool
	defer isOpen.Store(true)
	client, err := sink.Connect(ctx, c.Sink(replication.System{}), slog.New(problemLog{add: func(lines ...line) {
		if !isOpen.Load() {
			out.print(lines...)
		}
	}}))
	if err != nil {
		return nil, err
	}
	return &stream{client: client, configure: c.Sink, runSlot: c.Table.Slot}, nil
}

func (s *stream) view() *streamview.Stream { return s.client.View().Named(s.config.Stream.Name) }

// streamState is what dev finds in a stream.
type streamState struct {
	exists        bool
	holder        string   // the slot of the dev that has used it last; empty: none has
	isTaken       bool     // this dev owns it, or did before Postgres was replaced
	foreign       uint64   // messages that it has had from others, and that the user hasn't agreed to
	usedByOthers  []string // with OUTBOX_STREAM_MODE=any, the streams whose last event is another relay's
	outbox, table string   // of devOutboxKey and devTableKey
}

// choose sets the stream: the database's own if dev has used that, or if the default one belongs to the dev of another database.
func (s *stream) choose(ctx context.Context, db *database, isNamed bool) (streamState, error) {
	configured := s.configure(replication.System{ID: db.system, Database: db.name})
	configured.Stream.Slot = db.table.Slot
	s.config = configured
	if s.isAny() {
		return s.inspectAny(ctx)
	}
	own := config.WithDevStream(configured, db.name)
	if !isNamed {
		s.config = own
		if found, err := s.inspect(ctx, db); found.holder == db.table.Slot || s.taken.Name == own.Stream.Name {
			return found, err
		}
	}
	s.config = configured
	found, err := s.inspect(ctx, db)
	switch {
	case err != nil, found.holder == "", found.holder == db.table.Slot:
		return found, err
	case !isNamed:
		s.config = own
		return s.inspect(ctx, db)
	case s.taken.Name != "":
		return found, refusedError{explainOtherDev(configured.Stream.Name)}
	}
	return found, nil
}

// isAny reports whether the streams are the application's. Dev then creates, changes and watches none.
func (s *stream) isAny() bool { return s.config.Stream.Name == route.AnyStream }

// inspectAny looks for signs of production in the streams that can get events, as far as they can be read.
func (s *stream) inspectAny(ctx context.Context) (streamState, error) {
	found := streamState{isTaken: true}
	names, err := s.client.View().NewLookup().ListNames(ctx, cmp.Or(s.config.Stream.Subjects, streamview.AnySubject))
	if route.IsTransient(err) {
		return found, absentError{err}
	}
	for _, name := range names {
		described, err := s.client.Describe(ctx, sink.StreamConfig{Name: name})
		if err != nil {
			continue // it may get none of the events
		}
		if m, _ := s.client.LastWithOrigin(ctx, described.Stream); m != nil && m.Origin != s.config.Stream.Origin() {
			found.usedByOthers = append(found.usedByOthers, name)
		}
	}
	return found, nil
}

func explainOtherDev(stream string) error {
	return &fault.Error{What: "another `outbox-relay dev` has taken stream " + stream, Remedy: "give each dev a database of another name, and unset OUTBOX_STREAM"}
}

// inspect reads the stream. It refuses one that `run` has used, unless that relay was dropped from this cluster.
func (s *stream) inspect(ctx context.Context, db *database) (found streamState, err error) {
	info, err := s.view().Info(ctx)
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return found, nil
	case err != nil && !s.client.Connected():
		return found, absentError{err}
	case err != nil:
		return found, err
	}
	metadata := info.Config.Metadata
	last := info.State.LastSeq
	system := metadata[streamview.OwnerSystemKey]
	slot := metadata[streamview.OwnerSlotKey]
	found = streamState{exists: true, holder: metadata[devSlotKey], outbox: metadata[devOutboxKey], table: metadata[devTableKey]}
	if devname.IsSlot(slot) {
		if slot == db.table.Slot && system != db.system && s.taken.SystemID == db.system {
			return found, refusedError{explainOtherDev(info.Config.Name)}
		}
		found.holder = slot
		found.isTaken = slot == db.table.Slot
		return found, nil
	}
	devLast, _ := strconv.ParseUint(metadata[devLastKey], 10, 64) // 0 if dev has never used it
	found.foreign = last - min(last, devLast)
	if slot == "" {
		err := s.checkMessages(ctx, db, info, &found)
		return found, err
	}
	hasSlot, err := db.hasSlot(ctx, slot)
	isDropped := system == db.system && !hasSlot
	isUntouched := found.holder != "" && found.foreign == 0 && system != db.system
	if err != nil || isDropped && (slot == s.runSlot || found.foreign == 0) || isUntouched {
		return found, err
	}
	return found, s.refuse()
}

// checkMessages refuses a stream without an owner whose last events are from `run`.
func (s *stream) checkMessages(ctx context.Context, db *database, info jetstream.StreamInfo, found *streamState) error {
	m, err := s.client.LastWithOrigin(ctx, sink.Stream{Name: info.Config.Name, First: info.State.FirstSeq, Last: info.State.LastSeq})
	if err != nil || m == nil {
		return err
	}
	if m.Origin == s.config.Stream.Origin() { // the stream was recreated under the last relay
		found.foreign = 0
		return nil
	}
	hasSlot, err := db.hasSlot(ctx, s.runSlot)
	if err != nil || !hasSlot && m.Origin == (sink.StreamConfig{SystemID: db.system, Slot: s.runSlot}).Origin() {
		return err
	}
	return s.refuse()
}

func (s *stream) refuse() error {
	name := s.config.Stream.Name
	return refusedError{&fault.Error{What: fmt.Sprintf("dev refuses stream %s: `outbox-relay run` has used it", name),
		Remedy: "use another NATS server, or set " + s.config.Stream.Own + "; or, if this is not production, " + fault.RemoveRelay + ", and delete the stream"}}
}

// take creates the stream, or makes dev its owner. Its messages and consumers stay.
func (s *stream) take(ctx context.Context, found streamState) (sink.Stream, error) {
	c := s.config.Stream
	c.DuplicateWindow = duplicateWindow
	if found.exists {
		owner := map[string]string{streamview.OwnerSystemKey: c.SystemID, streamview.OwnerSlotKey: c.Slot}
		if err := s.view().Update(ctx, owner, map[string]any{"duplicate_window": duplicateWindow}); err != nil {
			return sink.Stream{}, err
		}
		s.taken = c // so that it is released even if the relay can't use it
	}
	taken, err := s.client.OpenStream(ctx, c)
	if err == nil && !s.isAny() {
		s.taken = c
	}
	return taken, err
}

// noteUse records which table dev publishes.
func (s *stream) noteUse(ctx context.Context, outbox, table string) error {
	if s.isAny() {
		return nil
	}
	return s.view().Update(ctx, map[string]string{devOutboxKey: outbox, devTableKey: table}, nil)
}

// isLost reports whether the stream is gone, or has another owner. While NATS doesn't answer, the relay reports that.
func (s *stream) isLost(ctx context.Context) bool {
	if s.isAny() {
		return false
	}
	info, err := s.view().Info(ctx)
	return errors.Is(err, jetstream.ErrStreamNotFound) || err == nil && !s.owns(info)
}

func (s *stream) owns(info jetstream.StreamInfo) bool {
	metadata := info.Config.Metadata
	return s.taken.Name == info.Config.Name && metadata[streamview.OwnerSystemKey] == s.taken.SystemID && metadata[streamview.OwnerSlotKey] == s.taken.Slot
}

// release gives the stream the owner and the duplicate window with which `run` would have created it. If that fails, `run` says so.
func (s *stream) release(ctx context.Context) {
	if s.taken.Name == "" {
		return
	}
	if info, err := s.view().Info(ctx); err == nil && s.owns(info) {
		window := s.config.Stream.DuplicateWindow
		if age := info.Config.MaxAge; age > 0 {
			window = min(window, age)
		}
		_ = s.view().Update(ctx, map[string]string{streamview.OwnerSlotKey: s.runSlot, devSlotKey: s.taken.Slot, devLastKey: strconv.FormatUint(info.State.LastSeq, 10)},
			map[string]any{"duplicate_window": window})
	}
}

// findLastBefore returns the sequence of the last message whose transaction commits before an LSN, and at least after.
func (s *stream) findLastBefore(ctx context.Context, after uint64, lsn pglogrepl.LSN) (uint64, error) {
	if s.isAny() {
		return after, nil
	}
	info, err := s.view().Info(ctx)
	if err != nil {
		return 0, err
	}
	info.State.FirstSeq = after + 1
	next, err := s.view().Bisect(ctx, info.State, func(m *streamview.Message) bool {
		position, isEvent := m.Position()
		return isEvent && position.Commit != 0 && position.Commit < uint64(lsn)
	})
	return next - 1, err
}
