package core

import "time"

// Message is one delivery of a message.
type Message struct {
	// Sequence is the message's place in the stream.
	Sequence uint64
	// Delivery is the number of this delivery among all those of the durable consumer.
	Delivery uint64
	// StoredAt is the time at which NATS stored the message, in Unix nanoseconds.
	StoredAt int64
	Subject  string
	// Reply is the subject for its ack.
	Reply  string
	Header map[string][]string
	Data   []byte
	// Key names the message's lane. The messages of one lane are handled in order. Without concurrency, all have the same.
	Key string
	// Row is the same for all versions of a row, which stay in order even if their keys differ.
	Row string
}

// Action is one of the types in this file. Its comment names the method that takes its result, if there is one.
// A job is one transaction. Its id is its first message's sequence, or RetryJob.
type Action interface{ isAction() }

type action struct{}

func (action) isAction() {}

// Check announces the subjects, and compares the durable consumer with the database. Report Checked or CheckFailed.
type Check struct {
	action
	// IsStart is true until a check has succeeded.
	IsStart bool
	// Drop has the filters that may be removed.
	Drop []string
	// Held is the number of messages that the process holds.
	Held int
}

// Inspect reads the durable consumer's state. Report Inspected.
type Inspect struct{ action }

// Lease takes or renews the lease. A duration of 0 ends it. Report Leased or LeaseFailed.
type Lease struct {
	action
	Duration time.Duration
}

// Pull asks for messages. Report Received, PullExpired and PullRefused.
type Pull struct {
	action
	Count  int
	Expiry time.Duration
}

// EndPull ends the subscription, and waits for the messages that are on their way. Report Received, and then Drained.
type EndPull struct{ action }

// Handle makes one attempt at the messages, in one transaction. Report Handled.
type Handle struct {
	action
	Messages []Message
	// Seen has the sequences of the other held messages that no transaction of this turn has recorded yet, in order. The database records
	// them as unhandled, so after a restore it knows which effects it lacks. It is empty without concurrency.
	Seen []uint64
}

// Save may save the message of the failed attempt as a dead letter. Report Saved.
type Save struct {
	action
	Message Message
	Reason  SaveReason
	// Seen is described at Handle.
	Seen []uint64
}

// SaveReason says why a message is to be saved. The SQL function inbox_save_failure describes the values.
type SaveReason string

// These are the reasons.
const (
	SaveMalformed SaveReason = "malformed"
	SaveRejected  SaveReason = "rejected"
	SaveFailing   SaveReason = "failing"
	SaveBlocking  SaveReason = "blocking"
)

// Offer asks the database what to do with messages of other subjects. Report Offered.
type Offer struct {
	action
	Messages []Message
}

// Retry makes one attempt at the next dead letter whose column retry is true. Report Retried.
type Retry struct{ action }

// Ack acknowledges messages.
type Ack struct {
	action
	Messages []Message
}

// AckRemoved acknowledges the sequences from First to Last that the stream no longer has.
//
// Source: getNextMsg in nats-server's consumer.go. After a crash, 2.10.27 to 2.12.4 can wait for ever for the ack of a removed message.
type AckRemoved struct {
	action
	First uint64
	Last  uint64
}

// Extend keeps messages from being delivered again.
type Extend struct {
	action
	Messages []Message
}

// GiveBack naks messages, so that NATS delivers them again.
type GiveBack struct {
	action
	Messages []Message
}

// Split says that the events of the failed batch are tried again at once, in smaller batches.
type Split struct {
	action
	Job uint64
}

// Postpone says that the event of the failed attempt is tried again after a delay.
type Postpone struct {
	action
	Job   uint64
	Delay time.Duration
}

// Explain says why events wait.
type Explain struct {
	action
	Cause Cause
	// Subject is that of the oldest message, if the cause is UnwantedSubject.
	Subject string
}

// GiveUp ends the process with the error of the last check.
type GiveUp struct{ action }

// Cause is a reason for which events wait.
type Cause string

// These are the causes.
const (
	// OtherHolder means that an older message was delivered to somebody else, and hasn't come back.
	OtherHolder Cause = "other-holder"
	// OtherReader means that somebody else keeps getting deliveries.
	OtherReader Cause = "other-reader"
	// OthersSubject means that the oldest message is for another process.
	OthersSubject Cause = "others-subject"
	// UnwantedSubject means that no process wants the oldest message, and the filter still has its subject.
	UnwantedSubject Cause = "unwanted-subject"
	// Silence means that NATS hasn't answered a pull.
	Silence Cause = "silence"
	// LostAcks means that a message keeps coming after its acks.
	LostAcks Cause = "lost-acks"
	// FullWindow means that every held message waits for a failing one, and NATS delivers no more.
	FullWindow Cause = "full-window"
)
