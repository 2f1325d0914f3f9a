package inbox

import (
	"outbox-relay/inbox/internal/core"
)

// assignLane sets a message's key and row. The SQL function inbox_order_key gives a dead letter the same key.
func (p *process) assignLane(m *core.Message) {
	a := newAttempt(newEvent(m.Subject, m.Header, m.Data))
	e := a.events[0]
	m.Row = e.Source + "\n" + e.ID
	// If the user's function panics, it does so again in the attempt, which reports that.
	if p.Key != nil && p.readKeys(a) == nil {
		m.Key = string(a.keys[0])
	} else if aggregateID := e.Header.Get("ce-subject"); aggregateID != "" {
		m.Key = e.Header.Get("ce-source") + "\n" + e.Header.Get("ce-aggregatetype") + "\n" + aggregateID
	}
	if m.Key == "" && !p.hasWarnedOfKeys {
		p.hasWarnedOfKeys = true
		p.log.Warn("an event has no order key. Such events run one at a time, and later ones pass one that keeps failing: set Key, "+
			"or give events an aggregate id and don't use OUTBOX_HEADERS=minimal", "event", e.ID)
	}
}
