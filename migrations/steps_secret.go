package migrations

// newSecret is an expression for 32 random bytes.
const newSecret = `sha256(convert_to(gen_random_uuid()::text || gen_random_uuid()::text, 'UTF8'))`

// slots is a FROM clause with the slots that can be a relay's.
const slots = `from pg_replication_slots where database = current_database() and plugin = 'pgoutput'`

var secretColumns = []string{"since", "secret", "retired"}

// secretSteps leave outbox_relay_secret with exactly one row. Its secret signs requests and emitted events.
// Requests that were committed before its time, since, need no signature. The column retired lists the secrets
// that outbox_relay_rotate_secret has replaced.
//
// The secret gets into the row only by a rewrite of the table. Logical decoding doesn't show a rewrite, so a
// publication of all tables never carries the secret elsewhere.
func (t Target) secretSteps() []step {
	const (
		table    = `to_regclass({'secret'})`
		readable = `has_table_privilege(` + table + `, 'select')`
	)
	complete := missingColumns(table, "since", "secret") + " is null"
	warnOfLoss := `if ` + t.functionOID("outbox_relay_ask", askArguments) + ` is not null and exists (select ` + slots + `) then
    raise warning 'the secret was deleted, and is new now: only a relay that has run since before can publish the unread events of outbox_emit and requests that the old one signed';
end if;
`
	return []step{{
		drift: "outbox_relay_secret was renamed",
		when:  []string{table + ` is null`},
		refusal: `select format('table %s does not exist, but %s looks like it, and its secret may have signed unread events', {'secret'}, c.oid::regclass),
        format('restore its name: ALTER TABLE %s RENAME TO outbox_relay_secret', c.oid::regclass)
    from pg_class as c where relnamespace = to_regnamespace({'schema'}) and relkind = 'r'
        and array(select attname from pg_attribute where attrelid = c.oid and attnum > 0 and not attisdropped and attname <> 'retired' order by attname) = '{"secret", "since"}'`,
	}, {
		drift: describeMissing("table", "outbox_relay_secret"),
		when:  []string{table + ` is null`},
		fix: warnOfLoss + `create table {secret} (since timestamptz not null);
-- A release without signatures may have left requests in WAL.
insert into {secret} (since)
select case when ` + t.functionOID("outbox_relay_ask", askArguments) + ` is null and exists (select from {checkpoints})
    then now() else to_timestamp(0) end;
` + revokeFromOthers(table, `select relacl, relowner from pg_class where oid = `+table) + grantTo(relayRoles, "select", table),
	}, {
		drift: "a column of outbox_relay_secret was renamed",
		refusal: `select format('table %s has a column %I, but no column secret', attrelid::regclass, attname), 'restore the column''s name'
    from pg_attribute where attrelid = ` + table + ` and atttypid = 'bytea'::regtype and ` + lacksColumn(table, "secret"),
	}, {
		drift: "outbox_relay_secret lacks columns",
		when:  []string{lacksColumn(table, secretColumns...)},
		fix: `alter table {secret} add column if not exists since timestamptz not null default to_timestamp(0),
    add column if not exists secret bytea not null default ` + newSecret + `,
    add column if not exists retired jsonb not null default '[]';`,
	}, {
		// Without a slot, no signed message of this database will ever be read, so no secret is in use.
		drift: "outbox_relay_secret has several secrets that may be in use",
		when:  []string{readable, complete, `(select count(distinct secret) > 1 from {secret})`},
		refusal: `select format('table %s has several secrets, and slot %s may hold events that one of them has signed', ` + table + `, slot_name),
        format('delete the rows that were added, and restart the relay. To keep only the oldest: BEGIN; ALTER TABLE %1$s REPLICA IDENTITY FULL; '
            'DELETE FROM %1$s WHERE ctid <> (SELECT ctid FROM %1$s ORDER BY age(xmin) DESC, ctid LIMIT 1); ALTER TABLE %1$s REPLICA IDENTITY DEFAULT; COMMIT', ` + table + `)
    ` + slots,
	}, {
		drift: "outbox_relay_secret doesn't have exactly one row",
		when:  []string{readable, complete, `(select count(*) <> 1 from {secret})`},
		fix: `declare
    kept pg_catalog.record;
begin
    lock table {secret};
    select since, secret, retired into kept from {secret} order by ctid desc limit 1; -- the row that relays read last
    if not found then
` + warnOfLoss + `    end if;
    truncate {secret};
    insert into {secret} (since, secret) values (coalesce(kept.since, to_timestamp(0)), ` + newSecret + `);
    -- A setting carries the value, so that it is in no statement's text, and in no log.
    perform set_config('outbox_relay.secret', encode(coalesce(kept.secret, ` + newSecret + `), 'hex'), true);
    perform set_config('outbox_relay.retired', coalesce(kept.retired::text, '[]'), true);
    alter table {secret} alter column secret type bytea using decode(current_setting('outbox_relay.secret'), 'hex'),
        alter column retired type jsonb using current_setting('outbox_relay.retired')::jsonb;
    perform set_config('outbox_relay.secret', '', true), set_config('outbox_relay.retired', '', true);
end;`,
	}}
}
