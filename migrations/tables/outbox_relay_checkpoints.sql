create table {schema}.outbox_relay_checkpoints
(
    slot              text        not null,
    format            int         not null default 1,
    epoch             bigint      not null default 0,
    phase             text        not null default 'creating',
    system_identifier text        not null,
    timeline          int         not null,
    commit_lsn        pg_lsn      not null,
    ordinal           bigint      not null,
    confirmed_lsn     pg_lsn      not null,
    stream            text        not null,
    stream_created_at timestamptz not null,
    stream_sequence   bigint      not null,
    message_id        text        null,
    unrecorded_bound  int         not null,
    foreign_seen      boolean     not null default false,
    publication_state text        null,
    updated_at        timestamptz not null default now(),
    backfilled        bigint      not null default 0,
    backlog_end       bigint      null,
    others_subject    text        null,
    tables            jsonb       null,
    others_marked_at  timestamptz null,
    started_at        timestamptz null,
    left_out_xid      xid8 null,
    follows           jsonb       null,
    marked_ahead      int8multirange not null default '{}',
    facts             jsonb       not null default '{}',
    stream_server     text        null,
    constraint outbox_relay_checkpoints_primary_key primary key (slot),
    constraint outbox_relay_checkpoints_phase_check check (phase in ('creating', 'backfilling', 'streaming'))
) with (fillfactor = 50);

comment on table {schema}.outbox_relay_checkpoints is
    'How far each relay has come; one row a slot. Written by the relay only, in one transaction with the outcomes it records.';
comment on column {schema}.outbox_relay_checkpoints.format is
    'version of what this row means';
comment on column {schema}.outbox_relay_checkpoints.epoch is
    'counted up by each connection that takes over; an older one records nothing more';
comment on column {schema}.outbox_relay_checkpoints.phase is
    'creating: the slot is about to be made; backfilling: it exists, and rows from before it are published; streaming: events flow from it';
comment on column {schema}.outbox_relay_checkpoints.system_identifier is
    'the cluster that the positions belong to, from pg_control_system()';
comment on column {schema}.outbox_relay_checkpoints.timeline is
    'the timeline that the positions belong to';
comment on column {schema}.outbox_relay_checkpoints.commit_lsn is
    'with ordinal: the position up to which every event is stored in the stream or parked as failed';
comment on column {schema}.outbox_relay_checkpoints.ordinal is
    'the event''s number in the transaction that commits at commit_lsn, from 1';
comment on column {schema}.outbox_relay_checkpoints.confirmed_lsn is
    'the highest LSN ever confirmed to the slot; written before it is confirmed';
comment on column {schema}.outbox_relay_checkpoints.stream_created_at is
    'tells the stream from another one that was made later under its name';
comment on column {schema}.outbox_relay_checkpoints.stream_sequence is
    'the stream''s sequence at exactly the position (commit_lsn, ordinal)';
comment on column {schema}.outbox_relay_checkpoints.message_id is
    'Nats-Msg-Id of the message at stream_sequence; null where that message is not ours';
comment on column {schema}.outbox_relay_checkpoints.unrecorded_bound is
    'how many events may be stored in the stream without being recorded here';
comment on column {schema}.outbox_relay_checkpoints.foreign_seen is
    'whether a message that is not ours was ever seen in the stream';
comment on column {schema}.outbox_relay_checkpoints.publication_state is
    'fingerprint of the publication; the relay stops when it changes; set it to null to accept the change';
comment on column {schema}.outbox_relay_checkpoints.backfilled is
    'rows that the present or last backfill has published or parked';
comment on column {schema}.outbox_relay_checkpoints.backlog_end is
    'what backfilled will be once all rows of outbox_relay_backlog are published; null: there is no whole list';
comment on column {schema}.outbox_relay_checkpoints.others_subject is
    'a subject of their own on which others have published to the stream lately; null: they have not';
comment on column {schema}.outbox_relay_checkpoints.tables is
    'the tables of a relay that has several, by OID: the names in their ids, and their problems';
comment on column {schema}.outbox_relay_checkpoints.others_marked_at is
    'when the relay last found rows that somebody else had marked, such as a poller';
comment on column {schema}.outbox_relay_checkpoints.started_at is
    'when the relay took over, for verify; null in a checkpoint that is older than this column';
comment on column {schema}.outbox_relay_checkpoints.left_out_xid is
    'with OUTBOX_BACKFILL=false, pending rows of earlier transactions may be left out on purpose; null: none are known to be';
comment on column {schema}.outbox_relay_checkpoints.follows is
    'the settings that decide what an event is, if the relay follows rows; null: it follows inserts';
comment on column {schema}.outbox_relay_checkpoints.marked_ahead is
    'if the relay follows rows, the sequences of messages that a start can find again although their rows have been marked';
comment on column {schema}.outbox_relay_checkpoints.facts is
    'for verify: when the relay took over each table, the names that it had, lost messages, and accepted gaps';
comment on column {schema}.outbox_relay_checkpoints.stream_server is
    'the id of the NATS process that had the messages in outbox_relay_recent when they were last compared with the stream';
