package pipeline

import (
	"sync"
	"sync/atomic"
	"time"

	"outbox-relay/internal/relay/lateness"
)

// progressRecord has the times by which package lateness judges the pipeline. Safe for concurrent use.
type progressRecord struct {
	mu    sync.Mutex
	times lateness.Progress
	// passingOn is above 0 while the reader is busy with events or requests that it has read. Such calls can be nested.
	passingOn atomic.Int32
}

// noteUnsent takes the commit time of the oldest event that was read and not passed to the sender, or zero if there is none.
func (p *progressRecord) noteUnsent(commit time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.times.OldestCommit = commit
}

// noteAck takes the ack of an event from the slot.
func (p *progressRecord) noteAck(ack lateness.Ack) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.times.LastAck = ack
}

// noteAdvance says that work from the table has advanced.
func (p *progressRecord) noteAdvance(kind *rowKind) {
	if !kind.isBulk {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.times.Bulk = string(kind.name)
	p.times.BulkAdvancedAt = time.Now()
}

// Progress has the times that the pipeline knows. It leaves out the events that the sender has.
func (p *Pipeline) Progress() lateness.Progress {
	progress := &p.publisher.progress
	progress.mu.Lock()
	defer progress.mu.Unlock()
	return progress.times
}

// IsPassingOn reports whether the pipeline is busy with events or requests that it has read, and so isn't waiting for the slot.
func (p *Pipeline) IsPassingOn() bool { return p.publisher.progress.passingOn.Load() > 0 }

func (r *reader) beginPassingOn() { r.publisher.progress.passingOn.Add(1) }

func (r *reader) endPassingOn() {
	r.publisher.progress.passingOn.Add(-1)
	r.noteUnsent()
}

// noteUnsent must follow each change of the events that the reader and the queue hold.
func (r *reader) noteUnsent() {
	var commit time.Time
	switch {
	case len(r.queue.inserts) > 0:
		commit = r.queue.inserts[0].event.Commit
	case r.last.full:
		commit = r.last.event.Commit
	}
	r.publisher.progress.noteUnsent(commit)
}
