package sink

import (
	"context"

	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// MatchTail finds out which of the events behind the checkpoint the stream already has. It matches the
// messages behind the sequence after with these events. At most bound of them can be stored. foreign says
// that messages of other publishers were seen lately in the stream.
//
// events is called only if there is something to match, since reading from the slot is expensive. It gets these
// messages, may mark some as undone, and returns the first events, up to the one with which every message has its event
// (see window.AllFound), or as many as can be stored.
func (c *Client) MatchTail(ctx context.Context, s Stream, after uint64, foreign bool, bound int,
	events func(tail []window.Message) (window.Events, error)) (window.Found, error) {
	tail, err := c.tail(ctx, s, after, bound)
	if err != nil || len(tail) == 0 {
		return window.Found{}, err
	}
	read, err := events(tail)
	if err != nil {
		return window.Found{}, err
	}
	found, err := window.Find(s.Name, tail, read, bound, foreign)
	if i := found.Overtaken(); i >= 0 {
		c.reportOvertaken(s.Name, read.IDs[i], read.IDs[found.Overtaker(i)])
	}
	if err == nil {
		c.reportGone(s.Name, found)
	}
	return found, err
}

// reportGone logs the conclusions that rest on messages which are gone.
func (c *Client) reportGone(stream string, found window.Found) {
	if n := len(found.Counted); n > 0 {
		c.counted.Add(uint64(n))
		c.log.Warn("events count as stored, though their messages are gone",
			"stream", stream, "events", n, "first_id", found.Counted[0], "last_id", found.Counted[n-1],
			"remedy", "replay these events if others publish to the stream, or if you rolled back a setting around a failover or restore; "+
				"otherwise none needed")
	}
	if found.Deleted > 0 {
		c.log.Warn("messages were deleted before they could be compared: if they were events, these are published again",
			"stream", stream, "messages", found.Deleted)
	}
}

// Counted returns how many events have counted as stored since Connect although their messages were gone.
func (c *Client) Counted() uint64 { return c.counted.Load() }

// reportOvertaken logs that events are not in order: the second one, among others, has overtaken the first.
func (c *Client) reportOvertaken(stream, id, by string) {
	c.log.Error("events stored out of order: a message of another publisher took a place in the stream",
		"stream", stream, "id", id, "overtaken_by", by, "remedy", "allow only the relay's user to publish on its subjects; or "+route.SetAny)
}

// Tail reads at most limit messages behind the sequence after. Sequences whose message is gone count, too.
func (c *Client) Tail(ctx context.Context, s Stream, after uint64, limit int) ([]window.Message, error) {
	s.Last = min(s.Last, after+uint64(limit))
	return c.tail(ctx, s, after, limit)
}
