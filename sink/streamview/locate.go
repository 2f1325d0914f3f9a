package streamview

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"net/url"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// Clues describe the event whose message is sought. Only ID is required.
type Clues struct {
	ID              string
	Run             string // the replay or sweep whose message is preferred; empty prefers the original
	Subject         string
	Created, Marked time.Time // the row's times
	PayloadHash     [sha256.Size]byte
	// Repeats says that the row has a message for each time that it was pending. The newest one with its payload is preferred.
	Repeats bool
}

// Limits of a search.
const (
	nearRadius   = 16 // sequences on either side of a likely place
	middleRadius = 1000
	farRadius    = 20_000
	subjectSteps = 32 // messages of the event's subject after its creation
)

// errSearchOver ends a scan early.
var errSearchOver = errors.New("the search is over")

// search is the state of one Locate.
type search struct {
	stream   *Stream
	info     jetstream.StreamInfo
	clues    Clues
	deadline time.Time
	places   []uint64 // that were guessed
	found    *Message
	isOver   bool
}

// Locate looks for the messages of events at the places that their clues suggest, all at once, and then around these places until the deadline.
// JetStream has no lookup by id, so nil doesn't mean that the stream lacks the message. The reader must come from Keeping.
func (s *Stream) Locate(ctx context.Context, info jetstream.StreamInfo, deadline time.Time, clues ...Clues) ([]*Message, error) {
	searches := make([]search, len(clues))
	near, nearCtx := errgroup.WithContext(ctx)
	for i := range searches {
		searches[i] = search{stream: s, info: info, clues: clues[i], deadline: deadline}
		near.Go(func() error { return searches[i].try(nearCtx, searches[i].searchNear) })
	}
	err := near.Wait()
	found := make([]*Message, len(clues))
	for i := range slices.Backward(searches) {
		q := &searches[i]
		if err == nil {
			err = q.try(ctx, q.searchFar)
			found[i] = q.found
		}
	}
	return found, err
}

// try runs a part of the search, unless that is over.
func (q *search) try(ctx context.Context, part func(context.Context) error) error {
	if q.isOver {
		return nil
	}
	err := part(ctx)
	q.isOver = errors.Is(err, errSearchOver)
	if q.isOver {
		return nil
	}
	return err
}

func (q *search) searchNear(ctx context.Context) error {
	for _, guess := range []func(context.Context) (uint64, error){q.guessByOrder, q.followSubject, q.guessByMark, q.guessEnd} {
		place, err := guess(ctx)
		if err == nil && place != 0 && !slices.Contains(q.places, place) {
			q.places = append(q.places, place)
			err = q.scanAround(ctx, place, nearRadius, q.inspect)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (q *search) searchFar(ctx context.Context) error {
	for _, radius := range []uint64{middleRadius, farRadius} {
		for _, place := range q.places {
			if time.Now().After(q.deadline) || q.hasPresentVersion() {
				return nil
			}
			err := q.scanAround(ctx, place, radius, stopAt(q.deadline, q.inspect))
			if coversAll := q.info.State.LastSeq < q.info.State.FirstSeq+radius; err != nil || coversAll {
				return err
			}
		}
	}
	return nil
}

func stopAt(deadline time.Time, visit func(*Message) error) func(*Message) error {
	return func(m *Message) error {
		if time.Now().After(deadline) {
			return errSearchOver
		}
		return visit(m)
	}
}

func (q *search) scanAround(ctx context.Context, place, radius uint64, visit func(*Message) error) error {
	return q.stream.Scan(ctx, q.info.Config, place-min(place, radius), min(place+radius, q.info.State.LastSeq), visit)
}

// inspect keeps the message if it is the event's. Ids can recur: a message with another time and payload is another event's.
func (q *search) inspect(m *Message) error {
	if q.hasPresentVersion() && time.Now().After(q.deadline) {
		return errSearchOver
	}
	if m.EventID() != q.clues.ID || !q.stream.IsSought(m) {
		return nil
	}
	if created := m.Created(); !created.IsZero() && !q.clues.Created.IsZero() && !created.Equal(q.clues.Created) && m.digest != q.clues.PayloadHash {
		return nil
	}
	if m.idSuffix() == q.clues.Run && (q.clues.Run != "" || !q.clues.Repeats) {
		q.found = m
		return errSearchOver
	}
	if q.found == nil || !q.clues.Repeats || cmp.Or(cmp.Compare(q.rank(m), q.rank(q.found)), cmp.Compare(m.Sequence, q.found.Sequence)) > 0 {
		q.found = m
	}
	return nil
}

// rank orders the messages of a row that has several: one with the row's payload is best, and then one that is no replay.
func (q *search) rank(m *Message) (rank int) {
	if q.hasRowsPayload(m) {
		rank += 2
	}
	if m.Run() == "" {
		rank++
	}
	return rank
}

// hasRowsPayload is true for every message if there is no row.
func (q *search) hasRowsPayload(m *Message) bool {
	return q.clues.PayloadHash == [sha256.Size]byte{} || m.digest == q.clues.PayloadHash
}

// hasPresentVersion reports whether a wider search for one of a row's several messages is needless.
func (q *search) hasPresentVersion() bool {
	return q.clues.Repeats && q.clues.Run == "" && q.found != nil && q.hasRowsPayload(q.found)
}

// guessByOrder uses that events are stored roughly in the order of their times and ids, however late the relay was.
func (q *search) guessByOrder(ctx context.Context) (uint64, error) {
	var over error
	place, err := q.stream.Bisect(ctx, q.info.State, func(m *Message) bool {
		if over == nil { // the last step usually reads the event's message
			over = q.inspect(m)
		}
		byTime := 0
		if created := m.Created(); !created.IsZero() && !q.clues.Created.IsZero() {
			byTime = created.Compare(q.clues.Created)
		}
		return cmp.Or(byTime, CompareIDs(m.EventID(), q.clues.ID)) < 0
	})
	return place, cmp.Or(err, over)
}

// followSubject inspects the first messages of the subject since the row was created, and returns where they begin.
func (q *search) followSubject(ctx context.Context) (uint64, error) {
	place, err := q.stream.SequenceAt(ctx, q.info.State, q.clues.Created)
	next := place
	for step := 0; err == nil && q.clues.Subject != "" && step < subjectSteps; step++ {
		var m *Message
		m, err = q.stream.Next(ctx, next, q.clues.Subject)
		if m == nil {
			break
		}
		next = m.Sequence + 1
		err = q.inspect(m)
	}
	return place, err
}

func (q *search) guessByMark(ctx context.Context) (uint64, error) {
	if q.clues.Marked.IsZero() {
		return 0, nil
	}
	return q.stream.SequenceAt(ctx, q.info.State, q.clues.Marked)
}

func (q *search) guessEnd(context.Context) (uint64, error) { return q.info.State.LastSeq + 1, nil }

// LocateAggregate returns up to limit of an aggregate's messages near the end of the stream, oldest first.
func (s *Stream) LocateAggregate(ctx context.Context, info jetstream.StreamInfo, aggregateID string, limit int, deadline time.Time) (found []*Message, err error) {
	q := search{stream: s, info: info}
	err = q.scanAround(ctx, info.State.LastSeq, farRadius, stopAt(deadline, func(m *Message) error {
		if id, _ := url.PathUnescape(m.Header.Get("ce-subject")); id == aggregateID && s.IsSought(m) {
			found = append(found[max(0, len(found)+1-limit):], m)
		}
		return nil
	}))
	if errors.Is(err, errSearchOver) {
		return found, nil
	}
	return found, err
}
