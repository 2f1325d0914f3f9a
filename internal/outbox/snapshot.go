package outbox

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// Snapshot is a pg_snapshot: which transactions were visible when it was taken. The relay needs it because
// a walsender can send a transaction before anybody can see its rows: the walsender waits for WAL to be
// flushed, a reader also for the synchronous standby.
type Snapshot struct {
	xmin, xmax uint64          // every transaction below xmin had ended, and none from xmax on
	running    map[uint64]bool // those between the two that had not ended
}

// ParseSnapshot parses the text form, "xmin:xmax:xip,…".
// Source: https://www.postgresql.org/docs/current/functions-info.html
func ParseSnapshot(text string) (Snapshot, error) {
	var s Snapshot
	parts := strings.Split(text, ":")
	if len(parts) != 3 {
		return s, fmt.Errorf("parse snapshot %q: want xmin:xmax:xip", text)
	}
	var err error
	if s.xmin, err = strconv.ParseUint(parts[0], 10, 64); err != nil {
		return s, fmt.Errorf("parse snapshot %q: %w", text, err)
	}
	if s.xmax, err = strconv.ParseUint(parts[1], 10, 64); err != nil {
		return s, fmt.Errorf("parse snapshot %q: %w", text, err)
	}
	s.running = map[uint64]bool{}
	for _, xip := range strings.FieldsFunc(parts[2], func(r rune) bool { return r == ',' }) {
		xid, err := strconv.ParseUint(xip, 10, 64)
		if err != nil {
			return s, fmt.Errorf("parse snapshot %q: %w", text, err)
		}
		s.running[xid] = true
	}
	return s, nil
}

// ScanText implements pgtype.TextScanner.
func (s *Snapshot) ScanText(text pgtype.Text) (err error) {
	*s, err = ParseSnapshot(text.String)
	return err
}

// Oldest returns the oldest transaction that had not ended, or else the next one.
func (s Snapshot) Oldest() uint64 { return s.xmin }

// Covers reports whether s sees every transaction that other sees. It may not, although it is newer: a
// transaction that waits for its synchronous standby is visible to the snapshot of a new slot, and to
// nobody else yet.
func (s Snapshot) Covers(other Snapshot) bool {
	for xid := range s.running {
		if xid < other.xmin || xid < other.xmax && !other.running[xid] {
			return false
		}
	}
	return s.xmax >= other.xmax
}

// Visible reports whether the rows of a committed transaction can be seen. xid has 32 bits, as in pgoutput; of the
// 64-bit ids that end with it, the one nearest to the snapshot is meant.
func (s Snapshot) Visible(xid uint32) bool {
	full := s.full(xid)
	return full < s.xmin || (full < s.xmax && !s.running[full])
}

// Ended reports whether the transaction had surely ended. It is for xmin of a row, which can be a subtransaction: the
// snapshot doesn't list those that run.
func (s Snapshot) Ended(xid uint32) bool { return s.full(xid) < s.xmin }

// XIDPrecedes reports whether the first transaction id is older than the second. Transaction ids wrap around.
func XIDPrecedes(xid, other uint32) bool { return int32(xid-other) < 0 }

func (s Snapshot) full(xid uint32) uint64 { return s.xmax + uint64(int64(int32(xid-uint32(s.xmax)))) }
