package core

import "math"

// This file chooses the messages of the next transaction. The messages with one key form a lane, which stays in the stream's order.

// laneSet has the keys and rows of some messages.
type laneSet struct {
	keys map[string]bool
	rows map[string]bool
}

func newLaneSet() laneSet { return laneSet{keys: map[string]bool{}, rows: map[string]bool{}} }

func (s laneSet) add(m Message) {
	s.keys[m.Key] = true
	s.rows[m.Row] = true
}

func (s laneSet) has(m Message) bool { return s.keys[m.Key] || s.rows[m.Row] }

// chooseBatch returns the oldest messages that may run now, or none.
//
// A message that is running, waiting or passed over blocks the later ones with its key or row. No message passes one that is for another process.
func (p *Process) chooseBatch(held []Message) (batch []Message) {
	maxKeys := p.limitKeysPerBatch(held)
	maxSize := p.work.batchSize
	taken := newLaneSet()
	blocked := newLaneSet()
	for _, m := range held {
		if len(batch) == maxSize || !p.isOwn(m) {
			break
		}
		limit := math.MaxInt
		isWaiting := false
		if f := p.failures.bySequence[m.Sequence]; f != nil {
			limit = f.batchLimit
			isWaiting = !p.isDue(f.retryAt)
		}
		fits := len(batch) < limit && (taken.keys[m.Key] || len(taken.keys) < maxKeys)
		if isWaiting || !fits || blocked.has(m) || p.work.isRunning(m) {
			blocked.add(m)
			continue
		}
		batch = append(batch, m)
		taken.add(m)
		maxSize = min(maxSize, limit)
	}
	return batch
}

// limitKeysPerBatch returns how many keys one batch may have. A batch with all keys would leave the other transactions idle.
func (p *Process) limitKeysPerBatch(held []Message) int {
	if p.work.batchSize == 1 || p.config.Concurrency == 1 {
		return 1
	}
	return (countKeys(held) + p.config.Concurrency - 1) / p.config.Concurrency
}

func countKeys(messages []Message) int {
	keys := make(map[string]bool, len(messages))
	for _, m := range messages {
		keys[m.Key] = true
	}
	return len(keys)
}
