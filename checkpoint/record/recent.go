package record

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strings"

	"outbox-relay/internal/base/seqset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// Message says from which row one of the relay's messages was made.
type Message struct {
	Sequence uint64
	// ID is the row's id. It is empty for an event of outbox_emit, and once the row's table is dropped.
	ID string
	// Run is the name of the replay or sweep that sent the message, or empty.
	Run string
	// Version is the digest of the row as it was sent, or zero if that is unknown.
	Version rowversion.Digest
	// Checksum takes the place of an unknown Version. If both are zero, the row counts as unchanged.
	Checksum event.Checksum
}

// AppendVersion appends the stored form of Version, or else that of Checksum, both in hex.
func (m Message) AppendVersion(dst []byte) []byte {
	if m.Version != (rowversion.Digest{}) || m.Checksum == 0 {
		return m.Version.Append(dst)
	}
	var room [checksumBytes]byte
	return hex.AppendEncode(dst, binary.BigEndian.AppendUint32(room[:0], uint32(m.Checksum)))
}

const checksumBytes = 4

// ParseVersion reads the result of AppendVersion.
func (m *Message) ParseVersion(text string) {
	m.Version = rowversion.ParseDigest(text)
	if decoded, err := hex.DecodeString(text); err == nil && len(decoded) == checksumBytes {
		m.Checksum = event.Checksum(binary.BigEndian.Uint32(decoded))
	}
}

// IsSwept reports whether a sweep has sent the message.
func (m Message) IsSwept() bool { return strings.HasPrefix(m.Run, event.SweepRunPrefix) }

// RefillPage is how many lost messages a refill sends before it waits for their record.
const RefillPage = 4096

// LostMessage is a message that the stream has lost, and that the relay must send again.
type LostMessage struct {
	// Refill is the epoch in which the relay found the loss. Together with the former sequence, it identifies the message.
	Refill int64
	Former Message
}

// HoleRun is the run of a LostMessage that the refill only fills. Either an earlier loss had emptied that sequence, and its event has
// another message or another LostMessage; or NATS has rejected the event, and that is reported.
const HoleRun = "hole"

// IsHole reports whether the message stands for such a sequence.
func (m LostMessage) IsHole() bool { return m.Former.ID == "" && m.Former.Run == HoleRun }

// RefillRun returns a run name that is unique to this lost message, since a refill can send one row several times. The name is the
// same after a crash, so that a late copy is recognized.
func (m LostMessage) RefillRun() string {
	return fmt.Sprintf("refill-%d-%d", m.Refill, m.Former.Sequence)
}

// ResendRun returns RefillRun, or the original run if a sweep sent the message. Inboxes read the sweep's time from that run.
func (m LostMessage) ResendRun() string {
	if m.Former.IsSwept() {
		return m.Former.Run
	}
	return m.RefillRun()
}

// Recent sums up the list of recent messages, and the checkpoint, as of one moment.
type Recent struct {
	// Sequence is the checkpoint's sequence.
	Sequence uint64
	// Server is the id of the NATS process that had the messages when they were last compared with the stream. It is UnknownServer
	// if the relay couldn't tell, and empty before the first loss check.
	Server string
	// Listed has all sequences that the list covers. Deleted and Lost are those among them that were found missing.
	Listed, Deleted, Lost seqset.Set
	// ExpiredUpTo is the sequence up to which messages are older than the stream's age limit.
	ExpiredUpTo uint64
	// SyncedUpTo is the sequence up to which messages are so old that NATS has synced them.
	SyncedUpTo uint64
	// OldUpTo is like SyncedUpTo, but leaves out the time in which the relay couldn't reach NATS.
	OldUpTo uint64
	// RestoredUpTo is the sequence up to which the list may come from a backup.
	RestoredUpTo uint64
	// Pauses has each sequence after which the relay recorded no message for a second or more. It includes the last listed sequence.
	Pauses seqset.Set
}

// UnknownServer stands for a server that the relay isn't directly connected to, or for a cluster.
const UnknownServer = "unknown"

// Watched returns the listed sequences whose messages were in the stream at the last loss check, or were stored since.
func (r Recent) Watched() seqset.Set { return r.Listed.Minus(r.Deleted).Minus(r.Lost) }

// FindOutdated returns the sequence up to which the list may have missed deliberate removals. That holds for the entries of a backup,
// and for those from before something else has moved the checkpoint, such as a release without this list.
func (r Recent) FindOutdated() uint64 {
	unbroken := r.Listed.LastRange()
	if unbroken.Last < r.Sequence {
		return unbroken.Last
	}
	earlier := r.Listed.Minus(seqset.Set{unbroken})
	return max(r.RestoredUpTo, earlier.LastRange().Last)
}
