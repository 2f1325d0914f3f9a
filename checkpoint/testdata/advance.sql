with advanced as (
		update "public"."outbox_relay_checkpoints" set commit_lsn = @commit::pg_lsn, ordinal = @ordinal, stream_sequence = @sequence,
			message_id = nullif(coalesce(@message::text, message_id), ''),
			confirmed_lsn = greatest(confirmed_lsn, @confirm::pg_lsn), updated_at = now()
		where ctid = @version::text::tid and slot = @slot and epoch = @epoch and (commit_lsn, ordinal) <= (@commit::pg_lsn, @ordinal::bigint)
		returning slot, commit_lsn, ordinal, stream_sequence, message_id, ctid),
	listed as (insert into "public"."outbox_relay_recent" (slot, first_sequence, last_sequence, sequences, ids, runs, versions)
		select slot, @recent_first, stream_sequence, @recent_sequences::bigint[], pg_catalog.string_to_array(@recent_ids, chr(10), ''),
			pg_catalog.string_to_array(@recent_runs, chr(10), ''), pg_catalog.string_to_array(@recent_versions, chr(10), '')
		from advanced on conflict do nothing),
	kept as (insert into "public"."outbox_relay_history" (slot, commit_lsn, ordinal, confirmed_lsn, stream_sequence, message_id)
		select slot, commit_lsn, ordinal, @safe::pg_lsn, stream_sequence, message_id from (select * from "public"."outbox_relay_checkpoints" where slot between @slot and @slot order by slot desc limit 1) as former
		where exists (select from advanced) and (message_id is not null or stream_sequence = 0) and not exists (
			select from "public"."outbox_relay_history" where slot = @slot and recorded_at > now() - make_interval(secs => @apart::float8))),
	forgotten as (delete from "public"."outbox_relay_history" where slot = @slot and exists (select from advanced) and confirmed_lsn < @slot_confirmed::pg_lsn),
	sent_lock as (update "public"."events" e set "status" = 'published', "published_at" = now()
			where (select false) returning e."id"::text as id, e.status = 'published' as done),
	sent_listed as materialized (select u.* from advanced, unnest(@sent_id::text[]) as u(id)),
	sent_free as materialized (select e.ctid as address from "public"."events" e
		where e."id"::text = any (array(select id from sent_listed)) and e.tableoid = '"public"."events"'::pg_catalog.regclass and (e.status in ('pending', 'failed')) is true for no key update of e skip locked),
	sent_written as (update "public"."events" e set "status" = 'published', "published_at" = now()
			where e.ctid = any (array(select address from sent_free)) and e.tableoid = '"public"."events"'::pg_catalog.regclass returning e."id"::text as id, e.status = 'published' as done),
	unwritten as materialized (select u.*, seen.status, (seen.address in (select unnest(array(select address from sent_free)))) is true as free
		from (select * from sent_listed where id not in (select unnest(array(select id from sent_written where done))) offset 0) as u
		left join lateral (select e.status as status, e.ctid as address from "public"."events" e where e."id"::text = u.id offset 0) as seen on true),
	sent_left as (insert into "public"."outbox_relay_leftovers" as l (slot, id, outcome)
		select distinct on (id) @slot, id, 'published' from unwritten where status in ('pending', 'failed') or free or false
		order by id, status = 'changed' on conflict (slot, id) do nothing),
	bad_lock as (update "public"."events" e set "status" = 'failed'
			where (select false) returning e."id"::text as id, e.status = 'failed' as done),
	bad_listed as materialized (select u.* from advanced, unnest(@bad_id::text[], @bad_reason::text[], @bad_event::text[], @bad_version::text[]) as u(id, reason, event, version)),
	bad as materialized (select u.*, coalesce(free.status, seen.status) as status, free.status is not null as free
		from bad_listed as u
		left join lateral (select case when (e.status = 'failed' and (pg_catalog.split_part(coalesce(e.failed_reasons[cardinality(failed_reasons)], ''), ':', 1) = 'behind a parked event') is true) is true then 'pending' else e.status end as status from "public"."events" e where e."id"::text = u.id and case when (e.status = 'failed' and (pg_catalog.split_part(coalesce(e.failed_reasons[cardinality(failed_reasons)], ''), ':', 1) = 'behind a parked event') is true) is true then 'pending' else e.status end = 'pending' for no key update of e skip locked) as free on true
		left join lateral (select * from (select case when (e.status = 'failed' and (pg_catalog.split_part(coalesce(e.failed_reasons[cardinality(failed_reasons)], ''), ':', 1) = 'behind a parked event') is true) is true then 'pending' else e.status end as status from "public"."events" e where e."id"::text = u.id offset 0) as unlocked where free.status is null offset 0) as seen on true),
	bad_written as (update "public"."events" e set "status" = 'failed', "failed_at" = now(), "failed_attempts" = e.failed_attempts + 1, "failed_reasons" = array_append(e.failed_reasons, (select jsonb_object(@bad_id::text[], @bad_reason::text[])) ->> (e."id"::text))
			where e."id"::text = any (array(select id from bad where free)) returning e."id"::text as id, e.status = 'failed' as done),
	bad_locked as (insert into "public"."outbox_relay_leftovers" as l (slot, id, outcome, reason, event)
		select distinct on (id) @slot, id, 'failed', reason, event::jsonb from bad
			where status = 'pending' and not free or false or id in (select id from (select id from bad where free except select id from bad_written where done) as u
		where (select count(*) from bad_written where done) < (select count(*) from bad where free))
		on conflict (slot, id) do nothing returning 1),
	bad_gone as (insert into "public"."outbox_relay_leftovers" as l (slot, id, outcome, reason, event, waiting)
		select distinct on (id) @slot, id, 'failed', reason, event::jsonb, false from bad where status is null or status = 'published'
		on conflict (slot, id) do update set event = excluded.event where l.outcome = 'failed' and l.event is null returning 1)
	select coalesce((select ctid::text from advanced), ''), (select count(*) from sent_written where done), (select count(*) from unwritten where status in ('pending', 'failed') and not free),
	(select count(*) from unwritten where free), (select count(*) from unwritten where false), (select count(*) from unwritten where status not in ('pending', 'failed', 'changed', 'ignored')), (select count(*) from bad_written where done), (select count(*) from bad_locked), (select count(*) from bad_gone)
