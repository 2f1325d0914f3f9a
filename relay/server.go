package relay

import "outbox-relay/relay/internal/endpoints"

// Server has the version and the settings of Postgres that a relay depends on.
type Server struct {
	Version  int    // server_version_num: 150018 is 15.18
	Name     string // server_version, for people
	WALLevel string // wal_level
	Recovery bool   // it is a standby
}

// CheckVersion refuses a server that is too old.
func (s Server) CheckVersion() error { return endpoints.Server(s).CheckVersion() }

// CheckRecovery refuses a standby.
func (s Server) CheckRecovery() error { return endpoints.Server(s).CheckRecovery() }

// CheckWALLevel refuses a server whose WAL can't be decoded.
func (s Server) CheckWALLevel() error { return endpoints.Server(s).CheckWALLevel() }

// ExplainConnect adds the remedy to a failure to connect to Postgres. All commands use it, so the same
// cause always has the same text.
func ExplainConnect(err error) error { return endpoints.ExplainConnect(err) }
