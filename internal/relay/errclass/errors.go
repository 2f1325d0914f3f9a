package errclass

import "errors"

// These errors end the current session, but not the relay: it tries again with a new session.
var (
	// ErrRecovery says that the server is a standby. A retry can succeed: the standby might be promoted, or the next connection
	// might reach the primary.
	ErrRecovery = errors.New("the server is in recovery")
	// ErrTwoServers says that the SQL and the replication connection lead to different servers. The next session connects
	// again, and may then reach the same server with both.
	ErrTwoServers = errors.New("the two connections lead to different servers")
	// ErrMissed says that inserts may have bypassed the slot while the relay ran.
	ErrMissed = errors.New("the slot may have missed events: publishing them from the table")
	// ErrRefillDue says that the stream has lost messages, and that the next session takes the next step to send them again.
	ErrRefillDue = errors.New("the stream has lost messages: starting a session that sends them again")
	// ErrBackfillDue says that the slot's older events are published, and that the next session publishes the rows that it has missed.
	ErrBackfillDue = errors.New("finished the events that precede the missed rows: starting the backfill")
	// ErrSlotLost says that nothing more can be read from the slot. The next session recreates it.
	ErrSlotLost = errors.New("the slot is lost")
	// ErrSlotFree says that another relay has released the slot. The next session begins at once.
	ErrSlotFree = errors.New("the slot is free")
	// ErrStalled says that the relay has ended a stalled session in order to start a new one.
	ErrStalled = errors.New("the session was stalled: starting a new one")
)

// ErrWALLevel says that wal_level doesn't allow logical decoding.
var ErrWALLevel = errors.New("wal_level is not logical")

// ErrNoHistory says that the relay needs the history of the server's timeline, and doesn't get it. During a failover, that may pass.
var ErrNoHistory = errors.New("the server doesn't give its timeline's history")

// ErrPrivilegeMissing says that the catalog confirms a denied privilege.
var ErrPrivilegeMissing = errors.New("the role lacks a privilege")

// ConfigError says that a setting could not be loaded for a new connection. This can be temporary, for example while a file
// with a secret is being replaced.
type ConfigError struct{ Err error }

func (e *ConfigError) Error() string { return e.Err.Error() }

func (e *ConfigError) Unwrap() error { return e.Err }

// ErrReleaseRefused says that Postgres has refused the logical message of a release, and that this is reported.
var ErrReleaseRefused = errors.New("events that waited behind a parked one can't be published")

// ErrPostponed says that a table can't be read now, so its pending rows are left to a later backfill. It occurs only if the
// relay has several outbox tables.
var ErrPostponed = errors.New("a table can't be read: its rows are left to a later backfill")
