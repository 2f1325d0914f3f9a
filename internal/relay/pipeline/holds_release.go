package pipeline

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/errclass"
)

const (
	// searchEvery is the pause between two searches for followers that can be published.
	searchEvery = 5 * time.Second
	// The pause after a search is at least searchPauseFactor times as long as the search. That limits the load of very many holds.
	searchPauseFactor = 20
	// releaseRows is how many followers are published at once. Events from the slot wait meanwhile.
	releaseRows = 1000
)

// ReleaseFollowers is the step of a periodic job. It publishes the followers whose holding event is no longer parked. While
// nothing is parked, it runs no query.
func (p *Pipeline) ReleaseFollowers(ctx context.Context) (pause time.Duration, _ error) {
	h := p.publisher.holds
	began := time.Now()
	unblocked, err := h.findUnblocked(ctx, h.known.listAll())
	pause = max(searchEvery, searchPauseFactor*time.Since(began))
	for err == nil && len(unblocked) > 0 {
		// A long hold must not keep the job from noticing other aggregates.
		if time.Since(began) > pause {
			return 0, nil
		}
		aggregates := slices.SortedFunc(maps.Keys(unblocked), compareAggregates)
		switch err := p.releaseInOrder(ctx, aggregates); {
		case errors.Is(err, errclass.ErrReleaseRefused):
			return pause, nil
		case err != nil:
			return 0, err
		}
		before := unblocked
		unblocked, err = h.findUnblocked(ctx, aggregates)
		// A hold with the same first entry has made no progress, for example because that row isn't due. An empty one has ended.
		maps.DeleteFunc(unblocked, func(aggregate event.Aggregate, first string) bool { return first == "" || first == before[aggregate] })
	}
	return pause, err
}

// ReleaseWanted returns a channel that signals when ReleaseFollowers should run at once.
func (p *Pipeline) ReleaseWanted() <-chan struct{} { return p.publisher.holds.wake }

func (h *holds) askForSearch() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

func compareAggregates(a, b event.Aggregate) int {
	return cmp.Or(cmp.Compare(a.Table, b.Table), cmp.Compare(a.Digest, b.Digest))
}

// findUnblocked is HoldList.FindUnblocked for any number of aggregates. Safe for concurrent use.
func (h *holds) findUnblocked(ctx context.Context, aggregates []event.Aggregate) (map[event.Aggregate]string, error) {
	unblocked := map[event.Aggregate]string{}
	for page := range slices.Chunk(aggregates, checkpoint.HoldsPage) {
		found, err := h.list.FindUnblocked(ctx, page)
		if err != nil {
			return nil, err
		}
		maps.Copy(unblocked, found)
	}
	return unblocked, nil
}

// releaseInOrder has the reader publish the first followers of each aggregate. The aggregates must be sorted by table, since a
// batch has the rows of only one.
func (p *Pipeline) releaseInOrder(ctx context.Context, aggregates []event.Aggregate) error {
	write := func(prefix, content string) error { return p.publisher.holds.list.WriteMessage(ctx, prefix, content) }
	for len(aggregates) > 0 {
		end := 1
		for end < min(len(aggregates), releaseRows) && aggregates[end].Table == aggregates[0].Table {
			end++
		}
		some := aggregates[:end]
		aggregates = aggregates[end:]
		err := p.reader.tasks.runInOrder(ctx, write, func(at event.Position, _ time.Time) error { return p.reader.fromTable.publishFollowers(some, at) })
		if err != nil {
			return err
		}
	}
	return nil
}

// publishFollowers publishes the followers at the front of the aggregates' holds, as one batch with the given commit LSN.
func (t *tableRows) publishFollowers(aggregates []event.Aggregate, at event.Position) error {
	p := t.publisher
	if err := p.drain(); err != nil {
		return err
	}
	holds, err := p.holds.trimEach(aggregates, releaseRows/len(aggregates))
	if err != nil {
		return err
	}
	var ids []string
	for _, aggregate := range aggregates {
		ids = append(ids, listFirstFollowers(holds[aggregate])...)
	}
	if len(ids) == 0 {
		return nil
	}
	b := newBatch(releaseKind, "")
	b.rows.End = event.Position{Commit: at.Commit, Ordinal: uint64(len(ids))}
	if err := t.addRows(b, ids); err != nil {
		return err
	}
	t.report.Releases.Mention("publishing followers: the event that held them is no longer parked")
	t.report.Releases.Lapse("no more followers published")
	if err := t.publishRequested(b); err != nil {
		return err
	}
	_, err = p.holds.trimEach(aggregates, 1)
	return err
}

// trimEach calls awaitListed, and then trim with the same limit for each aggregate.
func (h *holds) trimEach(aggregates []event.Aggregate, limit int) (map[event.Aggregate][]record.HoldEntry, error) {
	if err := h.awaitListed(); err != nil {
		return nil, err
	}
	limits := map[event.Aggregate]int{}
	for _, aggregate := range aggregates {
		limits[aggregate] = limit
	}
	return h.trim(limits)
}

// listFirstFollowers returns the ids of the entries before the first one that is no follower.
func listFirstFollowers(entries []record.HoldEntry) (ids []string) {
	for _, entry := range entries {
		if entry.State != record.Following {
			break
		}
		ids = append(ids, entry.ID)
	}
	return ids
}
