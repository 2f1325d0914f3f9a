package migrations

import "outbox-relay/internal/postgres"

// emitSigned is an expression that writes an event to WAL, from the variables prefix, secret and body.
const emitSigned = `pg_logical_emit_message(true, prefix, convert_to(encode(sha256(
            secret || sha256(secret || convert_to(prefix || ' ' || pg_current_xact_id()::xid::text || ' ', 'UTF8') || body)), 'hex') || ' ', 'UTF8') || body)`

// liveSlots is a FROM item and a condition for the slots of all databases that will deliver open transactions. A slot gets
// its confirmed LSN at the end of its creation, and delivers every transaction that commits later. Slots are not
// subject to the transaction's snapshot. The view pg_replication_slots would cost a join for each event.
const liveSlots = `pg_get_replication_slots() where confirmed_flush_lsn is not null and wal_status <> 'lost'`

// definerSteps grant the owners of the functions that run as their owner the tables that these use. Functions and
// tables can have different owners. definers is a FROM clause for the functions.
func (t Target) definerSteps(definers string) (steps []step) {
	for _, use := range []struct{ table, privileges string }{
		{"outbox_relay_secret", "select"},
		{"outbox_relay_readers", "select, insert, update"},
		{"outbox_relay_deferred", "select, insert, update, delete"},
	} {
		table := t.relationOID(use.table)
		lockedOut := `select proowner ` + definers + ` and prosrc like '%` + use.table + `%'
        and exists (select from string_to_table('` + use.privileges + `', ', ') as needed where not has_table_privilege(proowner, ` + table + `, needed))`
		steps = append(steps, step{
			drift: "the functions that sign can't use " + use.table,
			when:  []string{`exists (` + lockedOut + `)`},
			fix:   grantTo(lockedOut, use.privileges, table),
		})
	}
	return steps
}

// grantEmit returns PL/pgSQL that grants a new outbox_emit to the roles that may insert. It leaves out the roles of an HTTP API, which
// rely on row level security: the function bypasses that.
func (t Target) grantEmit(arguments string) string {
	apiRoles := `select grantee from pg_class as outbox, aclexplode(relacl) as acl
        where outbox.oid = {outbox} and ` + postgres.IsAPIRole("acl.grantee", "outbox") + ` and not ` + postgres.HasColumnGrant("acl.grantee", "'INSERT'", "outbox")
	return grantTo(writerRoles+" except "+apiRoles, "execute", "'function ' || "+t.functionOID(t.emitFunction(), arguments))
}
