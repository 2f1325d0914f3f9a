// Package syncrep says whether synchronous_standby_names matches the relay's replication connection.
package syncrep

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// RelayName is the application_name of the relay's replication connections.
const RelayName = "outbox-relay"

// Remedy says what to set if the setting matches the relay.
const Remedy = "list only the real standbys in synchronous_standby_names, by their application_name, as in 'ANY 1 (standby1, standby2)', " +
	"and reload Postgres; if Patroni's strict mode has set '*', start a standby"

// Names is a value of synchronous_standby_names that Postgres has accepted.
type Names string

// Read returns the server's setting. Every role may read it.
func Read(ctx context.Context, conn *pgx.Conn) (Names, error) {
	names, err := postgres.Value[string](ctx, conn, `select pg_catalog.current_setting('synchronous_standby_names')`)
	return Names(names), fault.Wrap(err, "read synchronous_standby_names")
}

// token matches a name, a number or a keyword. Source: src/backend/replication/syncrep_scanner.l.
var token = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s",()]+`)

// has reports whether the setting lists the name. Postgres ignores case even within quotes, and takes "*" for *.
// Source: SyncRepGetStandbyPriority in src/backend/replication/syncrep.c.
func (n Names) has(name string) bool {
	for _, listed := range token.FindAllString(string(n), -1) {
		if strings.EqualFold(listed, name) || strings.EqualFold(listed, `"`+name+`"`) {
			return true
		}
	}
	return false
}

// MatchesRelay reports whether Postgres can take the relay for a synchronous standby.
func (n Names) MatchesRelay() bool { return n.has("*") || n.has(RelayName) }

// IsHarmful reports whether the setting counts on the relay by name, or can rank it above a real standby. A quorum has no ranks.
func (n Names) IsHarmful() bool {
	return n.has(RelayName) || n.has("*") && !strings.EqualFold(token.FindString(string(n)), "any")
}

// Fault describes a setting that matches the relay.
func (n Names) Fault() *fault.Error {
	return &fault.Error{What: fmt.Sprintf("synchronous_standby_names is '%s', which matches the relay: it is no standby, and commits wait for a real one", n),
		Remedy: Remedy}
}
