package inbox

import (
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// maxRejections is how many times in a row Postgres must reject an event's values before the event becomes a dead letter.
	maxRejections = 5
	// A failed event is tried again after firstDelay. The delay doubles up to maxDelay.
	firstDelay = 100 * time.Millisecond
	maxDelay   = time.Minute
)

// failureStreak counts the consecutive failures of one message that were of the same kind: rejections, or other errors.
// JetStream's count of deliveries can't be used for that, since an outage raises it, too.
type failureStreak struct {
	sequence    uint64
	isRejection bool
	count       int
}

func (f *failureStreak) add(sequence uint64, cause error) {
	next := failureStreak{sequence: sequence, isRejection: isRejection(cause), count: 1}
	if next.sequence == f.sequence && next.isRejection == f.isRejection {
		next.count += f.count
	}
	*f = next
}

func (f *failureStreak) isHopeless() bool { return f.isRejection && f.count >= maxRejections }

func (f *failureStreak) delay() time.Duration { return min(firstDelay<<min(f.count-1, 16), maxDelay) }

// isMalformed reports whether the handler or the claim has said that the event can never be handled.
func isMalformed(err error) bool { return errors.Is(err, ErrMalformed) || hasCode(err, codeUnusableID) }

// rejectionCodes matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
var rejectionCodes = regexp.MustCompile(`^(22|23|54)`)

// isRejection reports whether Postgres has refused a value, as opposed to being down, locked or not yet migrated.
func isRejection(err error) bool {
	pgErr, isFromPostgres := errors.AsType[*pgconn.PgError](err)
	if !isFromPostgres {
		// pgx itself refuses a number that is too large for its column, and has no error type for that.
		return strings.Contains(err.Error(), "failed to encode args") && !strings.Contains(err.Error(), "cannot find encode plan")
	}
	lacksPartition := pgErr.Code == codeCheckViolation && pgErr.ConstraintName == ""
	return rejectionCodes.MatchString(pgErr.Code) && !lacksPartition && pgErr.Code != codeSequenceExhausted
}
