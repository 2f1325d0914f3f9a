package inbox

import (
	"cmp"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// message is a delivery of a message.
type message struct {
	jetstream.Msg
	// sequence has the message's place in the stream, and the number of this delivery among all those of the durable consumer.
	sequence jetstream.SequencePair
}

// heldMessages are the messages that a process has received and not acknowledged, with the proof that it may handle them.
//
// NATS can deliver a message after later ones, and to any process. So a process reads the consumer's state before it pulls. It may handle
// its messages on two conditions: it has received every message that was unacknowledged in that state, and the numbers of its deliveries
// have no gap. It then holds every unhandled event up to the newest one that it has received.
//
// That stays true whatever other processes do: if one of them handles such an event first, it is a repeat here.
type heldMessages struct {
	// sorted is in the stream's order, and has each message once.
	sorted []message
	// newestAtStart is the stream's sequence of the newest message that was delivered before this process pulled.
	newestAtStart uint64
	// missing counts the messages up to newestAtStart that were unacknowledged, and haven't arrived yet.
	missing int
	// nextDelivery is the number of the delivery that must come next.
	nextDelivery uint64
	// hasGap is true if a delivery was lost, or went to another process.
	hasGap bool
}

// newHeldMessages starts a proof from the state that the consumer had before the pull.
func newHeldMessages(start *jetstream.ConsumerInfo) *heldMessages {
	return &heldMessages{newestAtStart: start.Delivered.Stream, missing: start.NumAckPending, nextDelivery: start.Delivered.Consumer + 1}
}

func (h *heldMessages) add(m message) {
	if m.sequence.Consumer != h.nextDelivery {
		h.hasGap = true
	}
	h.nextDelivery = m.sequence.Consumer + 1
	i, isHeld := slices.BinarySearchFunc(h.sorted, m.sequence.Stream, func(held message, sequence uint64) int {
		return cmp.Compare(held.sequence.Stream, sequence)
	})
	if isHeld {
		h.sorted[i] = m
		return
	}
	h.sorted = slices.Insert(h.sorted, i, m)
	if m.sequence.Stream <= h.newestAtStart && h.missing > 0 {
		h.missing--
	}
}

// isProven reports whether this process holds every unhandled event up to its newest held message.
func (h *heldMessages) isProven() bool { return !h.hasGap && h.missing == 0 }

// proveOnlyMessage restores the proof for a single held message, from a state that was read after its arrival. That avoids a new pull
// when several processes receive single messages alternately.
//
// The message must be the newest delivery, and at most one may be unacknowledged. If the unacknowledged message isn't ours, another
// process has acknowledged ours, and so has handled all earlier ones.
func (h *heldMessages) proveOnlyMessage(state *jetstream.ConsumerInfo) {
	only := h.sorted[0].sequence
	if state.NumAckPending <= 1 && state.Delivered.Stream == only.Stream && state.Delivered.Consumer == only.Consumer {
		h.hasGap = false
		h.missing = 0
	}
}

// removeOldest forgets the n oldest messages.
func (h *heldMessages) removeOldest(n int) { h.sorted = slices.Delete(h.sorted, 0, n) }
