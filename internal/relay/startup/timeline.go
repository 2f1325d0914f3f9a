package startup

import (
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// findSwitchPoint returns the LSN at which the server left an older timeline, or 0 if it never was on that one. If the server
// withholds its history, the error wraps errclass.ErrNoHistory.
func findSwitchPoint(server replication.System, timeline int32) (pglogrepl.LSN, error) {
	left, err := server.Left(timeline)
	switch {
	case errors.Is(err, replication.ErrNotAncestor):
		return 0, nil
	case err == nil, errclass.Of(err).Is(errclass.Transient) && !postgres.HasCode(err, pgerrcode.UndefinedFile):
		return left, err
	}
	return 0, &fault.Error{Cause: errclass.ErrNoHistory,
		What: fmt.Sprintf("%s, so it isn't known which transactions of timeline %d have survived the failover or restore: %s",
			errclass.ErrNoHistory, timeline, err),
		Remedy: fmt.Sprintf("restore the file pg_wal/%08X.history; or check that OUTBOX_POSTGRES_URL leads to the current primary, "+
			"and run `outbox-relay adopt --stream-end`, which loses no event and can repeat the last ones", server.Timeline)}
}

// listForks returns the LSN at which the server has left each timeline of its history. It returns nil if the server withholds the history.
func listForks(server replication.System) map[int32]pglogrepl.LSN {
	forks := map[int32]pglogrepl.LSN{}
	for timeline := int32(1); timeline < server.Timeline; timeline++ {
		fork, err := server.Left(timeline)
		if err == nil {
			forks[timeline] = fork
		} else if !errors.Is(err, replication.ErrNotAncestor) {
			return nil
		}
	}
	return forks
}

// markUndone marks the messages whose transactions a failover has undone: they committed on an earlier timeline, after
// the place where this server has left it. A sequence gives their ids again, so these ids say nothing about rows.
func markUndone(tail []window.Message, server replication.System, origin string) error {
	ours := window.Evidence{Origin: origin}
	for i := range tail {
		m := &tail[i]
		if m.Timeline >= server.Timeline || m.Commit == 0 {
			continue
		}
		left, err := findSwitchPoint(server, m.Timeline)
		if err != nil && m.Agrees(ours) {
			return err
		}
		m.Undone = left != 0 && m.Commit >= left
	}
	return nil
}
