package sink

// This file is inspect.go for OUTBOX_STREAM_MODE=any. After a disconnect, events wait for a lookup of their stream, and that
// lookup includes the inspection. Only the goroutine that looks up streams runs this code.

import (
	"context"
	"errors"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/streamview"
	"outbox-relay/sink/internal/keyed"
)

// silentElection is how long after a reconnect a stream may be silent because its restarted servers elect a leader.
const silentElection = 15 * time.Second

// inspections says which of the outbox's streams need an inspection.
type inspections struct {
	inspector inspector
	// madeOn has the connection of each stream's last inspection, by name. The value is nil if the stream has failed since.
	madeOn map[string]*wireConn
	// nextIdleAt is the earliest time for the next inspection that no event waits for.
	nextIdleAt time.Time
}

func newInspections(inspector inspector) inspections {
	all := inspections{inspector: inspector, madeOn: map[string]*wireConn{}, nextIdleAt: time.Now().Add(time.Second)}
	for _, name := range inspector.ListStreams() {
		all.madeOn[name] = nil
	}
	return all
}

// inspectStream follows each attempt to read one of the outbox's streams, and inspects the stream if that is due.
//
// If the stream seems to have no leader, it sets reading.BlocksPublishing, so that no event reaches a new leader before
// the inspection.
func (s *anySender) inspectStream(ctx context.Context, conn *wireConn, reading *keyed.Reading) error {
	madeOn := s.inspections.madeOn
	isDue := madeOn[reading.Name] != conn
	madeOn[reading.Name] = conn
	switch {
	case reading.Err == nil && isDue:
		return s.inspections.inspector.InspectConsumers(ctx, reading.Name, 0)
	case reading.Err == nil, errors.Is(reading.Err, streamview.ErrDenied):
	case errors.Is(reading.Err, route.ErrNotInAccount):
		delete(madeOn, reading.Name)
	default:
		madeOn[reading.Name] = nil
		reading.BlocksPublishing = isDue && (streamview.IsLeaderless(reading.Err) || time.Since(conn.dialedAt) < silentElection)
	}
	return nil
}

// inspectIdleStream inspects one stream that has had no event on this connection.
func (s *anySender) inspectIdleStream(ctx context.Context, conn *wireConn, lookup *streamview.Lookup) error {
	if time.Now().Before(s.inspections.nextIdleAt) {
		return nil
	}
	for name, madeOn := range s.inspections.madeOn {
		if madeOn == conn {
			continue
		}
		reading := s.finder.readStream(ctx, lookup, name)
		err := s.inspectStream(ctx, conn, &reading)
		if reading.Err != nil { // back off: each timeout here delays the lookups that events wait for
			s.inspections.nextIdleAt = time.Now().Add(silentElection)
		}
		return err
	}
	return nil
}
