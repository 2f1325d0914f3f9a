package migrations

import "outbox-relay/internal/postgres"

const lacksSchema = `to_regnamespace({'schema'}) is null`

// createSchemaStep creates the schema of the relay's objects. It doesn't use IF NOT EXISTS, which needs a privilege even if
// the schema exists.
func (t Target) createSchemaStep() step {
	return step{drift: describeMissing("schema", t.home()), when: []string{lacksSchema}, fix: `create schema {schema};`}
}

// missingSchemaRefusal refuses a missing schema, unless the table is the built-in one and the publication has no outbox yet.
// In any other case, a missing schema is more likely a typo in OUTBOX_TABLE, which must not build a second outbox.
func (t Target) missingSchemaRefusal() step {
	fault := quoteLiteral("schema " + postgres.Name(t.Schema) + " does not exist")
	refusal := `select ` + fault + `, format('check OUTBOX_TABLE, since the publication already has the outbox %s; '
        'for an additional outbox, first create the schema (CREATE SCHEMA %s)', name, {'schema'})
    from (` + postgres.PublishedOutboxes("{publication_name}") + `) as outboxes`
	if t.isAdopted() || t.isAdditional {
		refusal = `select ` + fault + `, format('check OUTBOX_TABLE; if it is right, first create the schema (CREATE SCHEMA %s)', {'schema'})`
	}
	return step{drift: "the schema is missing, and may be a typo", when: []string{lacksSchema}, refusal: refusal}
}
