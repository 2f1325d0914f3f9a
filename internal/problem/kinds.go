package problem

import (
	"log/slog"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/route"
)

// Kinds lists all kinds in the order of their declarations, which has the gravest first.
var Kinds []*Kind

func declare(k Kind) *Kind {
	Kinds = append(Kinds, &k)
	return &k
}

// Remedies that several kinds share.
const (
	seeOtherChecks      = "see the other checks and the relay's log"
	acceptWhenCorrected = "After you have corrected the consumers' data, run " + fault.AcceptGaps
	fixRefusal          = "change the trigger, constraint or foreign key that refuses it"
)

// PauseSubject is that of a SlowStart while the relay holds the slot and waits on purpose.
const PauseSubject = "pause"

// These stop all events, and only the relay itself sees them. The first one that it has is its Trouble.
var (
	SessionFailed = declare(Kind{Name: "session_failed", Effect: BlocksAll, Reason: "waiting", DescribedByAttr: true,
		Message: "session ended; retrying", Ended: "session resumed",
		Remedy:         "the relay keeps trying; if this lasts, run `outbox-relay doctor`",
		RemedyInDoctor: "the relay keeps trying; " + seeOtherChecks})
	SlowStart = declare(Kind{Name: "slow_start", Effect: BlocksAll, Reason: "waiting", DescribedByAttr: true, Level: slog.LevelInfo, LogsFirstOnly: true,
		Message: "the start of a session takes long", Ended: "the start of the session has ended",
		Remedy:         "if this lasts, run `outbox-relay doctor`",
		RemedyInDoctor: seeOtherChecks})
	SlotAwaitsPrepared = declare(Kind{Name: "slot_awaits_prepared", Effect: BlocksAll, Reason: "waiting",
		Message: "the slot still waits for a prepared transaction", Ended: "slot no longer waits for a transaction",
		Remedy: "commit it, or roll it back"})
	SlotAwaitsTransaction = declare(Kind{Name: "slot_awaits_transaction", Effect: BlocksAll, Reason: "waiting",
		Message: "the slot still waits for an open transaction", Ended: "slot no longer waits for a transaction",
		Remedy: "end that transaction"})
	Halted = declare(Kind{Name: "halted", Effect: BlocksAll, Reason: "halted_other", DescribedByAttr: true, Level: slog.LevelError,
		Message: "halted; retrying", Ended: "no longer halted",
		Remedy: "fix the cause of the halt: the relay then resumes by itself"})
	NoTakeover = declare(Kind{Name: "no_takeover", Effect: BlocksAll, Reason: "no_takeover",
		Message: "not ready to take over", Ended: "ready to take over again",
		Remedy: "fix the cause before the relay that holds the slot stops"})
	// StreamRefuses is found by a check. It is declared here, because it explains the next kind.
	StreamRefuses = declare(Kind{Name: "stream_refuses", Effect: BlocksAll,
		Message: "the stream is full, or can't take the relay's messages",
		Remedy:  "change the stream's limits or settings: the relay waits"})
	Interrupted = declare(Kind{Name: "interrupted", Effect: BlocksAll, Reason: "interrupted", DescribedByAttr: true, LoggedElsewhere: true,
		Message:        "publishing is interrupted",
		Remedy:         "the relay keeps trying, and no event is lost; if this lasts, run `outbox-relay doctor`",
		RemedyInDoctor: "the relay keeps trying, and no event is lost; " + seeOtherChecks})
	RecordingRefused = declare(Kind{Name: "recording_refused", Effect: BlocksAll, Reason: "refused",
		Message: "Postgres refuses to record outcomes: publishing continues, but the slot doesn't advance", Ended: "Postgres records outcomes again",
		Remedy: "fix the cause that Postgres names, such as a full disk: the relay tries again every second"})
	SlowRecord = declare(Kind{Name: "slow_record", Effect: BlocksAll, Reason: "slow_record", DescribedByAttr: true, LogsFirstOnly: true,
		Message: "the recorder waits for Postgres", Ended: "the recorder no longer waits for Postgres",
		Remedy: "if it waits for SyncRep, start the synchronous standby; otherwise check the load and disks of Postgres, and the triggers on the outbox"})
	EventAwaitsTable = declare(Kind{Name: "event_awaits_table", Effect: BlocksAll, Reason: "table", Level: slog.LevelError,
		Message: "all tables wait for an event whose table can't be used", Ended: "no more events wait for their table",
		Remedy: "fix the table that `outbox-relay status` names"})
	RequestAwaitsLock = declare(Kind{Name: "request_awaits_lock", Effect: BlocksAll, Reason: "table",
		Message: "all events wait for rows of a locked table", Ended: "no more events wait for their table",
		Remedy: fault.AwaitLockHolder})
	Invisible = declare(Kind{Name: "invisible", Effect: BlocksAll, Reason: "invisible",
		Message: "events wait until their commits are visible and on the synchronous standbys: is a standby missing?", Ended: "events no longer wait for their commits",
		Remedy: "start the missing standby of Postgres; if you remove it from synchronous_standby_names instead, a failover can lose commits"})
	StandbySlotBehind = declare(Kind{Name: "standby_slot_behind", Effect: BlocksAll, Reason: "standby_slots",
		Message: "a slot in synchronized_standby_slots doesn't advance: Postgres sends no event until it does", Ended: "the slots in synchronized_standby_slots advance again",
		Remedy: "start the standby; only if it will never be promoted, remove its slot from synchronized_standby_slots"})
	Unrecorded = declare(Kind{Name: "unrecorded", Effect: BlocksAll, Reason: "unrecorded", DescribedByAttr: true, LogsFirstOnly: true,
		Message: "too many events wait to be recorded", Ended: "recording keeps up again",
		Remedy: "see in pg_stat_activity what slows down the application \"outbox-relay recorder\", such as a trigger on the outbox"})
	Stalled = declare(Kind{Name: "stalled", Effect: BlocksAll, DescribedByAttr: true, Level: slog.LevelError, LogsFirstOnly: true,
		Message: "stalled", Ended: "no longer stalled",
		Remedy: "if no session in Postgres blocks the relay, keep its log and restart it"})
)

// These stop all events, and the commands find them without the relay.
var (
	StartRefused = declare(Kind{Name: "start_refused", Effect: BlocksAll,
		Message: "no relay runs, and one with these variables would stop at its start",
		Remedy:  "fix the cause, and start the relay"})
	StreamMismatch = declare(Kind{Name: "stream_mismatch", Effect: BlocksAll, Check: "stream_checkpoint",
		Message: "the stream doesn't have what the checkpoint says",
		Remedy:  "check OUTBOX_NATS_URL; then start the relay, unless it runs: it sends lost events again if it can, or logs what is missing"})
	SlotUnusable = declare(Kind{Name: "slot_unusable", Effect: BlocksAll, Check: "slot",
		Message: "the slot is missing, lost, or not this relay's",
		Remedy:  "start the relay: it creates the slot and publishes the missed events from the table, or prints your options"})
	NoRelay = declare(Kind{Name: "no_relay", Effect: BlocksAll, Check: "slot_reader",
		Message: "no relay reads from the slot",
		Remedy:  "start a relay: `outbox-relay run`; the last relay's log says why it ended"})
	NotAdvancing = declare(Kind{Name: "not_advancing", Effect: BlocksAll,
		Message: "rows are pending, and the checkpoint doesn't move",
		Remedy:  "see /readyz?verbose and the log of the relay that holds the slot"})
)

// These leave events unpublished until an operator acts.
var (
	StreamGap = declare(Kind{Name: "stream_gap", Effect: Loses,
		Message: "the stream lacks events, or may lack some, and that is neither repaired nor accepted", Ended: "the stream's gaps are repaired or accepted",
		Remedy: "publish them again from their rows with `outbox-relay verify --repair` as the table's owner, with --all for a work queue; " +
			"accept the loss of the rest with `outbox-relay verify --accept-gaps`"})
	ConsumerAhead = declare(Kind{Name: "consumer_ahead", Effect: Loses,
		Message: "a consumer skips events: its position was beyond the stream's end", Ended: "no more consumers that skip events",
		Remedy: "create it again, starting at the sequence that `outbox-relay status` names; or accept the loss with `outbox-relay verify --accept-gaps`"})
	RowsPassed = declare(Kind{Name: "rows_passed", Effect: Loses, EndsWait: true,
		Message: "rows are pending although the relay has passed them", Ended: "no more pending rows that the relay has passed",
		Remedy: "as the table's owner, publish them with `outbox-relay replay --id ID`, or mark them as published"})
	RowsDiffer = declare(Kind{Name: "rows_differ", Effect: Loses, Lapses: true,
		Message: "rows were changed after their insert: consumers got them as they were inserted", Ended: "no more rows that differ from their messages",
		Remedy: "set OUTBOX_FOLLOW=rows to publish rows as they are committed. The relay compares only a sample, so more rows may differ. " +
			"The table's owner can send a row as it is now with `outbox-relay replay --id ID`, but an inbox that knows the id drops it. " +
			acceptWhenCorrected})
	PhantomEvents = declare(Kind{Name: "phantom_events", Effect: Loses,
		Message: "the stream has events of transactions that a failover or restore may have lost", Ended: "the events of lost transactions are accepted",
		Remedy: "undo what consumers did with these events, but only after you have checked that the database lacks their changes. " +
			"The relay's log or the output of adopt has the ids, and docs/restoring.md#undone-events has the steps. " +
			"After a restore, also raise the sequence of serial ids: see docs/tables.md#serial-ids-after-a-restore. " +
			"For failovers, set synchronized_standby_slots. " + acceptWhenCorrected})
	Skipped = declare(Kind{Name: "skipped", Effect: Loses, EndsWait: true, Check: "skipped", Level: slog.LevelInfo,
		Message: "outbox_relay_skipped has events that the relay has skipped", Ended: "outbox_relay_skipped is empty again",
		Remedy: "publish these events if you need them, and then delete the record"})
	SkipsUnrecorded = declare(Kind{Name: "skips_unrecorded", Effect: Loses, Check: "migrations", Lapses: true,
		Message: "the relay has skipped events that aren't recorded in outbox_relay_skipped", Ended: "no more skipped events that can't be recorded",
		Remedy: "run `outbox-relay migrate` as the table's owner; find the events in the relay's log, and publish those that you need; " +
			"then run " + fault.AcceptGaps})
	UnknownStatuses = declare(Kind{Name: "unknown_statuses", Effect: Loses, Lapses: true, EndsWait: true, Check: "statuses",
		Message: "rows with an unknown status are not published", Ended: "no more rows with an unknown status",
		Remedy: "insert rows as 'pending'; as the table's owner, set these to 'failed' and run `outbox-relay retry ID…`, " +
			"or to 'published' if they were delivered"})
	Parked = declare(Kind{Name: "parked", Effect: Loses, Level: slog.LevelInfo,
		Message: "the outbox has parked events", Ended: "the outbox has no more parked events",
		Remedy: "fix the cause (docs/errors.md#events-that-cant-be-published); then, as the table's owner, run `outbox-relay retry ID…`; " +
			"to retry all, delete any parked rows that must never be sent, and run `outbox-relay retry --all`"})
	ParkedWithoutRow = declare(Kind{Name: "parked_without_row", Effect: Loses, Level: slog.LevelInfo,
		Message: "there are parked events without a row", Ended: "no more parked events without a row",
		Remedy: "outbox_relay_leftovers has their only copies: publish them as in docs/rare-faults.md#a-parked-event-has-no-row, and delete only those that nobody needs"})
	ParkedRowsLost = declare(Kind{Name: "parked_rows_lost", Effect: Loses,
		Message: "rows of parked events were deleted or marked as published", Ended: "no more lost rows of parked events",
		Remedy: "write these events again if you need them, and delete their records from outbox_relay_failures"})
)

// These make some events wait, such as those of one table.
var (
	EventWaits = declare(Kind{Name: "event_waits", Effect: DelaysTable, DescribedByAttr: true,
		Message: "an event waits for its stream, and so do the later ones of its aggregate", Ended: "no more events wait for their stream",
		Remedy: "give its subject a stream that has room and, with interest retention, a consumer; or set the event aside with `outbox-relay park ID`; " +
			fault.RestartRepeats})
	SubjectUnserved = declare(Kind{Name: "subject_unserved", Effect: DelaysTable, Check: "stream",
		Message: "a subject has lost its stream or its consumer: its next event will wait", Ended: "no more subjects without their stream or consumer",
		Remedy: "check OUTBOX_NATS_URL; if it is right, restore the stream, or start the service that declares it. " +
			"If it was retired on purpose, run `outbox-relay verify --accept-gaps`"})
	TableUnpublished = declare(Kind{Name: "table_unpublished", Effect: DelaysTable, EndsWait: true, Check: "other_tables",
		Message: "table matches OUTBOX_TABLE and isn't published: its events stay pending", Ended: "all tables of OUTBOX_TABLE are published",
		Remedy: "run `outbox-relay migrate` as the table's owner"})
	TableMissing = declare(Kind{Name: "table_missing", Effect: DelaysTable, Check: "other_tables",
		Message: "a table of OUTBOX_TABLE is missing: the others continue", Ended: "no table of OUTBOX_TABLE is missing any more",
		Remedy: "take it out of OUTBOX_TABLE, or give it its name back, or create it with `outbox-relay migrate` as the database's owner"})
	TableTakenOut = declare(Kind{Name: "table_taken_out", Effect: DelaysTable,
		Message: "a table was taken out of OUTBOX_TABLE, and has pending rows", Ended: "no more pending rows in tables that were taken out",
		Remedy: "to publish them, put the table back into OUTBOX_TABLE, and with OUTBOX_BACKFILL=false replay them; " +
			"if they need no events, run `outbox-relay verify --accept-gaps`"})
	TableFailing = declare(Kind{Name: "table_failing", Effect: DelaysTable,
		Message: "a table can't be used: its rows stay pending, and the others continue", Ended: "no more tables that can't be used",
		Remedy:         "run `outbox-relay doctor`",
		RemedyInDoctor: seeOtherChecks})
	RowsUnreadable = declare(Kind{Name: "rows_unreadable", Effect: DelaysTable,
		Message:        "the rows of a table can't be read: they are published when they can, unless they are deleted first",
		Ended:          "the rows of all tables can be read again",
		Remedy:         "if the table is locked, " + fault.AwaitLockHolder + "; otherwise run `outbox-relay doctor`",
		RemedyInDoctor: "if the table is locked, " + fault.AwaitLockHolder + "; otherwise " + seeOtherChecks})
	ReleaseRefused = declare(Kind{Name: "release_refused", Effect: DelaysTable, Lapses: true,
		Message:        "events that waited behind a parked one can't be published: Postgres refuses the relay's logical message",
		Ended:          "the relay can release followers again",
		Remedy:         "`outbox-relay doctor` prints the grant if one is missing. Other aggregates continue, and the relay tries again every 5 s",
		RemedyInDoctor: "other aggregates continue, and the relay tries again every 5 s; " + seeOtherChecks})
	EventsDeferred = declare(Kind{Name: "events_deferred", Effect: DelaysTable,
		Message: "deferred events of outbox_emit can't be published yet", Ended: "no more deferred events that can't be published",
		Remedy: "the relay tries again every 5 s; `outbox-relay doctor` lists missing privileges"})
)

// These say that events wait, whatever the cause. They follow the kinds that can explain them.
var (
	Late = declare(Kind{Name: "late", Effect: DelaysTable, DescribedByAttr: true, LogsFirstOnly: true,
		Message: "publishing is more than 30 s late", Ended: "publishing is on time again",
		Remedy: "fix the cause that `outbox-relay status` names, or look where it says: the relay then catches up by itself"})
	BulkUnderWay = declare(Kind{Name: "bulk_under_way", Effect: Notice, DescribedByAttr: true, LogsFirstOnly: true, Level: slog.LevelInfo,
		Message: "new events wait for a backfill, replay or refill that is advancing", Ended: "new events no longer wait for a backfill, replay or refill",
		Remedy: "none needed: they follow when it ends"})
)

// These hold up no event.
var (
	// TableLocked holds up only marks and the checkpoint. If events wait for those, other kinds say so.
	TableLocked = declare(Kind{Name: "table_locked", Effect: Notice, DescribedByAttr: true,
		Message: "a table that the relay uses is locked", Ended: "the relay no longer waits for a lock",
		Remedy: "if that is maintenance, such as an index build or a migration, let it finish: the relay then continues by itself, " +
			"and a restart doesn't help. If nobody expects this lock, look up its holder in pg_stat_activity"})
	RestoreUnchecked = declare(Kind{Name: "restore_unchecked", Effect: Notice,
		Message: "it couldn't be checked whether a restart, failover, restore or move of Postgres has lost events", Ended: "the unchecked events are accepted",
		Remedy: "nothing is wrong if Postgres was only restarted, or had a planned switchover. If it was restored from a backup, or a standby that " +
			"was behind took over, compare the consumers' last events with the database: see docs/restoring.md#what-couldnt-be-checked. " +
			"In both cases, then run " + fault.AcceptGaps})
	OutboxUnread = declare(Kind{Name: "outbox_unread", Effect: Notice,
		Message: "the publication has another outbox table, and no relay reads that table", Ended: "the publication no longer has an outbox without a relay",
		Remedy: "set OUTBOX_TABLE to the outbox that the application writes to, or start that outbox's relay"})
	SweepLate = declare(Kind{Name: "sweep_late", Effect: Notice,
		Message: "the sweep is slow: rows that fall due or are pending again are published late", Ended: "the sweep is on time again",
		Remedy: "as the table's owner, create the index that `outbox-relay doctor` prints; if it exists, end old transactions and vacuum the table"})
	RowsGone = declare(Kind{Name: "rows_gone", Effect: Notice, Lapses: true,
		Message: "rows were deleted before they were read: publishing them as they were inserted", Ended: "no more rows deleted before they were read",
		Remedy: "let the relay delete the rows; if the application deletes each row in the transaction that inserts it, set OUTBOX_FOLLOW=inserts"})
	SlotAtRisk = declare(Kind{Name: "slot_at_risk", Effect: Notice, Check: "slot_wal",
		Message: "the slot is about to be lost: Postgres may remove WAL that it needs", Ended: "the slot is no longer about to be lost",
		Remedy: "let the relay catch up now; as a superuser, raise max_slot_wal_keep_size"})
	StandbyNames = declare(Kind{Name: "standby_names", Effect: Notice, Check: "synchronous",
		Message: "synchronous_standby_names matches the relay, which is no standby", Ended: "synchronous_standby_names no longer matches the relay",
		Remedy: postgres.StandbyNamesRemedy})
	GuardFailed = declare(Kind{Name: "guard_failed", Effect: Notice, Lapses: true,
		Message: "can't watch synchronous replication", Ended: "no more failures to watch synchronous replication",
		Remedy: "allow the relay's role one more connection"})
	ReadOnly = declare(Kind{Name: "read_only", Effect: Notice, Check: "read_only",
		Message: "default_transaction_read_only is on: the relay overrides it, so that the slot frees WAL", Ended: "default_transaction_read_only is off again",
		Remedy: "managed services set it when the disk is full: let the relay catch up, free space, and turn it off"})
	ForeignMessages = declare(Kind{Name: "foreign_messages", Effect: Notice, Lapses: true, Check: "checkpoint",
		Message: "stream contains messages from other publishers", Ended: "no more messages from other publishers",
		Remedy: "allow only the relay's user to publish on its subjects; or " + route.SetAny})
	OtherPublishers = declare(Kind{Name: "other_publishers", Effect: Notice, Lapses: true, Check: "stream_subjects",
		Message: "other clients publish to the stream: sending events one at a time to keep their order", Ended: "no more messages from other publishers",
		Remedy: route.SetAny + "; or give the outbox a stream of its own"})
	StreamShared = declare(Kind{Name: "stream_shared", Effect: Notice, Check: "stream_subjects",
		Message: "the stream has a subject for other publishers: sending events one at a time to keep their order, which is much slower",
		Ended:   "the stream is no longer shared: sending events at full speed",
		Remedy: "if only the relay publishes to the stream, as after a change of OUTBOX_SUBJECT, remove that subject from it (its messages stay), " +
			"or set OUTBOX_STREAM_EXCLUSIVE=true; otherwise " + route.SetAny + ", or give the outbox a stream of its own"})
	StreamSettings = declare(Kind{Name: "stream_settings", Effect: Notice,
		Message: "the stream lacks replicas or limits that its variables give it", Ended: "the stream has its replicas and limits again",
		Remedy: "stop the client that declares the stream, and restore its settings; or change the variables"})
	StreamFilling = declare(Kind{Name: "stream_filling", Effect: Notice,
		Message: "a stream has used 80% of a limit at which it refuses messages", Ended: "no stream is near its limit any more",
		Remedy: "raise the limit, or make room: at the limit, events wait in the slot"})
	ReplicaOffline = declare(Kind{Name: "replica_offline", Effect: Notice,
		Message: "a replica of a stream stays offline", Ended: "no replica is offline any more",
		Remedy: "start that NATS server: without a majority of its replicas, the stream takes no events"})
	OtherMarks = declare(Kind{Name: "other_marks", Effect: Notice, Lapses: true, Check: "other_publisher",
		Message: "somebody else marks rows that the relay publishes", Ended: "no more rows marked by somebody else",
		Remedy: "stop the poller that still reads the table: consumers may get these events twice"})
	MarksRefused = declare(Kind{Name: "marks_refused", Effect: Notice, Lapses: true, EndsWait: true,
		Message: "Postgres refuses to write outcomes to rows: they wait in outbox_relay_leftovers", Ended: "Postgres accepts outcomes again",
		Remedy: fixRefusal + ", or grant a missing privilege with `outbox-relay migrate --grant-relay ROLE`, " +
			"as the table's owner: the relay tries again once a minute, and at `outbox-relay wait`"})
	TableUnavailable = declare(Kind{Name: "table_unavailable", Effect: Notice,
		Message: "a table is locked or was changed: its outcomes wait in outbox_relay_leftovers", Ended: "Postgres accepts outcomes again",
		Remedy:         "if the table, or a row that its triggers need, is locked, " + fault.AwaitLockHolder + "; otherwise run `outbox-relay doctor`",
		RemedyInDoctor: "if the table, or a row that its triggers need, is locked, " + fault.AwaitLockHolder + "; otherwise " + seeOtherChecks})
	RowsLocked = declare(Kind{Name: "rows_locked", Effect: Notice, Level: slog.LevelInfo,
		Message: "outcomes wait for rows that the application has locked", Ended: "no more outcomes wait for locked rows",
		Remedy: "let maintenance finish; otherwise, if this lasts, end the transactions that hold them or a row that their triggers need, or fix the table that the relay's log names"})
	UnindexedID = declare(Kind{Name: "unindexed_id", Effect: Notice, Check: "table",
		Message: "the id column has no index any more: each event reads the whole table", Ended: "the id column has an index again",
		Remedy:         "run `outbox-relay doctor`, and create the index",
		RemedyInDoctor: "create the index"})
	HousekeepingPaused = declare(Kind{Name: "housekeeping_paused", Effect: Notice,
		Message: "housekeeping paused", Ended: "housekeeping resumed",
		Remedy:         "the relay keeps trying; if this lasts, run `outbox-relay doctor`",
		RemedyInDoctor: "the relay keeps trying; " + seeOtherChecks})
	HousekeepingSkipsTable = declare(Kind{Name: "housekeeping_skips_table", Effect: Notice, Lapses: true,
		Message: "housekeeping skips a table", Ended: "housekeeping skips no table any more",
		Remedy: "as the table's owner, grant the role its privileges on that table, or " + fault.AwaitLockHolder})
	RemovalRefused = declare(Kind{Name: "removal_refused", Effect: Notice, Lapses: true,
		Message: "Postgres refuses to remove published rows", Ended: "removing published rows works again",
		Remedy: fixRefusal + ": the next pass tries again"})
	PartitionMissing = declare(Kind{Name: "partition_missing", Effect: Notice,
		Message: "the outbox lacks a partition for new rows, or soon will", Ended: "the outbox has partitions for the time ahead",
		Remedy: "as the table's owner, add partitions with outbox_relay_add_partitions"})
	ExpiredRowsStay = declare(Kind{Name: "expired_rows_stay", Effect: Notice,
		Message: "the default partition has expired rows, which retention never removes", Ended: "no more expired rows found in the default partition",
		Remedy: "as the table's owner, delete the expired rows, and don't move them to another partition"})
	RetryRefused = declare(Kind{Name: "retry_refused", Effect: Notice, Lapses: true,
		Message: "Postgres refuses to set failed rows back to pending: trying again later", Ended: "retrying failed rows works again",
		Remedy: fixRefusal + ": the relay tries again after ten minutes"})
	HTTPUnserved = declare(Kind{Name: "http_unserved", Effect: Notice, Level: slog.LevelError,
		Message: "HTTP is not served; retrying", Ended: "HTTP is served again",
		Remedy: "set OUTBOX_HTTP_ADDR to a free port"})
	ConsumerStuck = declare(Kind{Name: "consumer_stuck", Effect: Notice,
		Message: "a consumer doesn't finish its oldest message", Ended: "no consumer is stuck at a message any more",
		Remedy: "start its service, or read that service's log; if it fails at this message, fix it, or have it save the message as a dead letter"})
	ConsumerDeadLetters = declare(Kind{Name: "consumer_dead_letters", Effect: Notice,
		Message: "a consumer has dead letters", Ended: "no consumer reports dead letters any more",
		Remedy: "read the errors in the table dead_letters of its database, and fix the cause; then retry the dead letters. " +
			"The library retries those with a retry_at automatically: see docs/dead-letters.md#retry-a-dead-letter"})
	ConsumerOverrun = declare(Kind{Name: "consumer_overrun", Effect: Notice,
		Message: "a limit of the stream is removing messages, and a consumer still needs the oldest", Ended: "no consumer is losing messages to a limit any more",
		Remedy: "start its service, or let it catch up"})
	ConsumerMissing = declare(Kind{Name: "consumer_missing", Effect: Notice,
		Message: "NATS lists a consumer as missing", Ended: "NATS lists no more consumers as missing",
		Remedy: "start the NATS servers that have its replicas"})
	ConsumerUnmatched = declare(Kind{Name: "consumer_unmatched", Effect: Notice,
		Message: "a consumer's filter matches none of the relay's subjects", Ended: "no more consumers without a matching subject",
		Remedy: "check OUTBOX_SUBJECT; before you change it, add the new subjects to the consumer's filters, also in the code that declares it. " +
			"If the variable has changed already, an edited filter skips the events since then: create the consumer again instead, starting before the change. " +
			"Delete a consumer that nobody needs"})
	NotChecked = declare(Kind{Name: "not_checked", Effect: Notice, Level: slog.LevelInfo,
		Message: "a check could not be made", Ended: "all checks could be made",
		Remedy: "run `outbox-relay doctor` as the same role"})
)
