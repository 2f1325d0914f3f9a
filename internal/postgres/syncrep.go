package postgres

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/fault"
)

// This file says whether synchronous_standby_names matches the relay's replication connection, and whether its commits wait for standbys.

// WalsenderName is the application_name of the relay's replication connections.
const WalsenderName = "outbox-relay"

// StandbyNamesRemedy says what to set if the setting matches the relay.
const StandbyNamesRemedy = "list only the real standbys in synchronous_standby_names, by their application_name, as in 'ANY 1 (standby1, standby2)', " +
	"and reload Postgres; if Patroni's strict mode has set '*', start a standby"

// StandbyNames is a value of synchronous_standby_names that Postgres has accepted.
type StandbyNames string

// ReadStandbyNames returns the server's setting. Every role may read it.
func ReadStandbyNames(ctx context.Context, conn *pgx.Conn) (StandbyNames, error) {
	names, err := Value[string](ctx, conn, `select pg_catalog.current_setting('synchronous_standby_names')`)
	return StandbyNames(names), fault.Wrap(err, "read synchronous_standby_names")
}

// standbyToken matches a name, a number or a keyword. Source: src/backend/replication/syncrep_scanner.l.
var standbyToken = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s",()]+`)

// has reports whether the setting lists the name. Postgres ignores case even within quotes, and takes "*" for *.
// Source: SyncRepGetStandbyPriority in src/backend/replication/syncrep.c.
func (n StandbyNames) has(name string) bool {
	for _, listed := range standbyToken.FindAllString(string(n), -1) {
		if strings.EqualFold(listed, name) || strings.EqualFold(listed, `"`+name+`"`) {
			return true
		}
	}
	return false
}

// MatchesRelay reports whether Postgres can take the relay for a synchronous standby.
func (n StandbyNames) MatchesRelay() bool { return n.has("*") || n.has(WalsenderName) }

// IsHarmful reports whether the setting counts on the relay by name, or can rank it above a real standby. A quorum has no ranks.
func (n StandbyNames) IsHarmful() bool {
	return n.has(WalsenderName) || n.has("*") && !strings.EqualFold(standbyToken.FindString(string(n)), "any")
}

// Fault describes a setting that matches the relay.
func (n StandbyNames) Fault() *fault.Error {
	return &fault.Error{What: fmt.Sprintf("synchronous_standby_names is '%s', which matches the relay: it is no standby, and commits wait for a real one", n),
		Remedy: StandbyNamesRemedy}
}

// MeasureStandbyWait returns the longest time for which a connection of a relay in this database has been waiting for the
// synchronous standbys, or 0 if none waits. A role sees only its own connections' waits, unless it has pg_read_all_stats.
func MeasureStandbyWait(ctx context.Context, conn *pgx.Conn) (time.Duration, error) {
	waited, err := Value[time.Duration](ctx, conn, `select coalesce(max(pg_catalog.clock_timestamp() - query_start), '0') from pg_catalog.pg_stat_activity
		where datname = pg_catalog.current_database() and application_name like 'outbox-relay %' and wait_event = 'SyncRep'`)
	return waited, fault.Wrap(err, "look for commits that wait for a standby")
}

// IsCancelledStandbyWait recognizes the warning that a commit "might not have been replicated to the standby". Only the routine's
// name identifies it reliably: triggers can use the same SQLSTATE, and the text may be translated. Source: syncrep.c.
func IsCancelledStandbyWait(notice *pgconn.Notice) bool { return notice.Routine == "SyncRepWaitForLSN" }
