package core

import (
	"cmp"
	"slices"
)

// State is what NATS reports of a durable consumer.
type State struct {
	// Newest is the stream's sequence of the newest message that was delivered.
	Newest uint64
	// Deliveries is the number of the last delivery.
	Deliveries uint64
	// Floor is the stream's sequence up to which no message awaits an ack.
	Floor uint64
	// DeliveryFloor is the number up to which no delivery awaits an ack.
	DeliveryFloor uint64
	// Unacknowledged counts the delivered messages that await an ack.
	Unacknowledged int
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
	sorted []Message
	// start is the state from before the pull.
	start State
	// missing counts the messages that were unacknowledged at the start, and haven't arrived yet.
	missing int
	// nextDelivery is the number of the delivery that must come next.
	nextDelivery uint64
	// hasGap is true if a delivery was lost, or went to another process.
	hasGap bool
}

func newHeldMessages(start State) heldMessages {
	return heldMessages{start: start, missing: start.Unacknowledged, nextDelivery: start.Deliveries + 1}
}

func compareSequence(m Message, sequence uint64) int { return cmp.Compare(m.Sequence, sequence) }

func (h *heldMessages) add(m Message) {
	if m.Delivery != h.nextDelivery {
		h.hasGap = true
	}
	h.nextDelivery = m.Delivery + 1
	i, isHeld := slices.BinarySearchFunc(h.sorted, m.Sequence, compareSequence)
	if isHeld {
		h.sorted[i] = m
		return
	}
	h.sorted = slices.Insert(h.sorted, i, m)
	if m.Sequence <= h.start.Newest && h.missing > 0 {
		h.missing--
	}
}

// isProven reports whether this process holds every unhandled event up to its newest held message.
func (h *heldMessages) isProven() bool { return !h.hasGap && h.missing == 0 }

// proveOnlyMessage restores the proof for a single held message. That avoids a new turn when several processes receive single
// messages alternately.
//
// The message must be the newest delivery, and no earlier one may await an ack. Unacknowledged == 1 doesn't prove that: a process with concurrency
// may have acknowledged our message, and not an earlier one.
func (h *heldMessages) proveOnlyMessage(state State) {
	if len(h.sorted) != 1 {
		return
	}
	only := h.sorted[0]
	isNewest := state.Newest == only.Sequence && state.Deliveries == only.Delivery
	isFirst := state.Floor+1 >= only.Sequence || state.DeliveryFloor+1 >= only.Delivery
	if isNewest && (state.Unacknowledged == 0 || state.Unacknowledged == 1 && isFirst) {
		h.hasGap = false
		h.missing = 0
	}
}

// mayStillArrive reports whether all missing messages still await an ack.
func (h *heldMessages) mayStillArrive(state State) bool {
	return state.Floor == h.start.Floor && state.Unacknowledged >= h.start.Unacknowledged
}

// remove forgets messages, which must be sorted.
func (h *heldMessages) remove(messages []Message) {
	h.sorted = slices.DeleteFunc(h.sorted, func(held Message) bool { return hasSequence(messages, held.Sequence) })
}

// hasSequence reports whether sorted messages include the one with this sequence.
func hasSequence(messages []Message, sequence uint64) bool {
	_, isAmong := slices.BinarySearchFunc(messages, sequence, compareSequence)
	return isAmong
}
