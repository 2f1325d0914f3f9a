package pipeline

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/errclass"
)

// holdList implements HoldList.
type holdList struct {
	story   *story
	entries []record.HoldEntry
	// refusesMessages is true while Postgres refuses the logical message of a release.
	refusesMessages bool
}

// addEarlierHolds adds the entries of the session's argument "holds", such as a:e1, or a:e2@200 for a follower that is listed ahead.
func (l *holdList) addEarlierHolds(config *Config, c command) {
	config.Holds.Followers = record.ListedFollowers{}
	for _, text := range c.list("holds") {
		name, rest, _ := strings.Cut(text, ":")
		id, commit, isAhead := strings.Cut(rest, "@")
		e := event.Event{AggregateType: []byte("order"), AggregateID: []byte(name)}
		aggregate := event.Aggregate{Table: tableOIDs["events"], Digest: e.DigestAggregate()}
		l.entries = append(l.entries, record.HoldEntry{Aggregate: aggregate, ID: id})
		config.Holds.Aggregates = append(config.Holds.Aggregates, aggregate)
		if isAhead {
			config.Holds.Followers[id] = pglogrepl.LSN(c.parseNumber(commit))
		}
	}
}

// add returns false if the id has an entry already.
func (l *holdList) add(entry record.HoldEntry) bool {
	if slices.ContainsFunc(l.entries, func(other record.HoldEntry) bool { return other.ID == entry.ID }) {
		return false
	}
	l.entries = append(l.entries, entry)
	return true
}

func (l *holdList) findState(id string) record.HoldState {
	switch r := l.story.database.rows[id]; {
	case r.status == "failed" && r.isFollower:
		return record.Following
	case r.status == "failed", r.status == "pending":
		return record.Blocking
	}
	return record.Finished
}

func (l *holdList) Trim(_ context.Context, limits map[event.Aggregate]int) (map[event.Aggregate][]record.HoldEntry, error) {
	l.entries = slices.DeleteFunc(l.entries, func(entry record.HoldEntry) bool {
		return limits[entry.Aggregate] > 0 && l.findState(entry.ID).IsOver()
	})
	holds := map[event.Aggregate][]record.HoldEntry{}
	var ids []string
	for _, entry := range l.entries {
		if len(holds[entry.Aggregate]) < limits[entry.Aggregate] {
			entry.State = l.findState(entry.ID)
			holds[entry.Aggregate] = append(holds[entry.Aggregate], entry)
			ids = append(ids, entry.ID)
		}
	}
	return holds, l.story.logCall("read the holds: %s", formatIDs(ids)+textIf(len(ids) == 0, "empty"))
}

func (l *holdList) ReadStates(_ context.Context, ids []string) (map[string]record.HoldState, error) {
	states := map[string]record.HoldState{}
	for _, id := range ids {
		states[id] = l.findState(id)
	}
	return states, l.story.countCall("HoldList.ReadStates")
}

func (l *holdList) AddFollowers(_ context.Context, followers []record.HoldEntry) (listed []string, _ error) {
	for _, follower := range followers {
		if l.add(follower) {
			listed = append(listed, follower.ID)
		}
	}
	return listed, l.story.logCall("list the followers %s", formatIDs(listed))
}

func (l *holdList) AddRetried(_ context.Context, retried []record.HoldEntry) (added []string, _ error) {
	before := len(l.entries)
	for _, entry := range retried {
		if l.add(entry) {
			added = append(added, entry.ID)
		}
	}
	if len(added) == 0 {
		return nil, l.story.countCall("HoldList.AddRetried")
	}
	l.entries = slices.Concat(l.entries[before:], l.entries[:before])
	return added, l.story.logCall("list %s first", formatIDs(added))
}

func (l *holdList) FindUnblocked(_ context.Context, aggregates []event.Aggregate) (map[event.Aggregate]string, error) {
	unblocked := map[event.Aggregate]string{}
	for _, aggregate := range aggregates {
		first := slices.IndexFunc(l.entries, func(entry record.HoldEntry) bool { return entry.Aggregate == aggregate })
		if first < 0 {
			unblocked[aggregate] = ""
		} else if id := l.entries[first].ID; l.findState(id) != record.Blocking {
			unblocked[aggregate] = id
		}
	}
	return unblocked, l.story.logCall("search the holds")
}

func (l *holdList) WriteMessage(_ context.Context, prefix, content string) error {
	if err := l.story.countCall("HoldList.WriteMessage"); err != nil {
		return err
	}
	if l.refusesMessages {
		return cmp.Or(l.story.logCall("Postgres refuses the release"), errclass.ErrReleaseRefused)
	}
	l.story.slot.writeMessage(prefix, content, false)
	l.story.slot.commit()
	l.story.slot.deliver()
	return nil
}
