package e2e

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// Changes to polledTable.
const (
	addLongID  = `alter table box add event_id uuid not null unique default gen_random_uuid();`
	addTopic   = `alter table box rename event_type to topic;`
	dropMarker = `alter table box drop sent_at;`
)

const sqlRecipe = "docs/switching.md#everything-else-is-sql"

// selectEnvelopes returns a query for messages with the payload as data, and these members and headers.
func selectEnvelopes(members, headers string) string {
	return `select 'shop.' || event_type, json_build_object('data', payload, ` + members + `)::text, json_build_object(` + headers + `) from box`
}

func TestInitProposesConstants(t *testing.T) {
	testenv.Full(t)
	runPollerCases(t, map[string]pollerCase{
		"structured CloudEvent": {sent: selectEnvelopes(`'specversion', '1.0', 'source', 'it''s,a:b', 'revision', 2`, `'Producer', 'shop'`),
			want: `PAYLOAD_COLUMNS="payload:data,2:revision,'it''s,a:b':source,'1.0':specversion"|HEADER_COLUMNS="'shop':Producer|OUTBOX_HEADERS=minimal|` +
				"Review these constants|" + verdictSame},
		"two pairs": {sent: selectEnvelopes(`'v', 'x'`, `'A', 'x'`) + " limit 2", want: "lacks v|3 pairs|" + verdictNoticed, never: "'x':"},
		"secrets and traces": {want: "'x':author|lacks apiKey, signature, trace_id|" + verdictNoticed, never: "hush",
			sent: selectEnvelopes(`'apiKey', 'hush', 'signature', 'hush', 'trace_id', 'hush', 'author', 'x'`,
				`'X-Auth', 'hush', 'Cookie', 'hush', 'X-Hub-Signature-256', 'hush', 'b3', 'hush', 'tracestate', 'hush', 'Who', 'Bearer hush'`)},
	})
}

func TestInitWarnsOnlyOfDifferences(t *testing.T) {
	testenv.Full(t)
	const addTime = `alter table box add created_at timestamptz default '2026-01-02 03:04:05.678901Z'; create index on box (id) where sent_at is null;`
	runPollerCases(t, map[string]pollerCase{
		"columns that were never sent": {sent: sentPlain, want: verdictSame, never: "Warning",
			sql: addTime + `alter table box add lane text default 'slow', add recipient text default 'Zoë', add context json default '{"a b": 1}'`},
		"digits of a time": {sql: addTime, sent: selectEnvelopes(`'at', '2026-01-02T03:04:05.678Z'`, `'At', '2026-01-02T03:04:05.6789010+00:00'`),
			want: verdictSame, never: "Warning"},
		"column that a trigger fills": {sent: `select 'shop.' || event_type, wire, null::json from box where wire is not null`,
			sql:  `alter table box add wire text; update box set wire = 'number=' || id; insert into box (event_type) values ('bill.paid')`,
			want: `COLUMN_PAYLOAD=wire|have NULL in "wire"|` + verdictNoticed},
		"empty bodies of the poller": {sql: addLongID + `insert into box (event_type) values ('bill.paid')`, want: verdictSame, never: "have NULL",
			sent: `select 'shop.' || event_type, coalesce(payload::text, ''), json_build_object('Nats-Msg-Id', event_id) from box`},
		"generated column": {sql: `alter table box add wire jsonb generated always as (payload -> 'n') stored`, given: []string{"COLUMN_PAYLOAD=wire"},
			code: 1, want: "is generated|" + sqlRecipe},
	})
}

func TestInitComparesWithoutPairs(t *testing.T) {
	testenv.Full(t)
	given := []string{"SUBJECT=shop.{event_type>}"}
	runPollerCases(t, map[string]pollerCase{
		"other members": {sent: `select 'shop.' || event_type, '{"packet": "hush"}', '{"Kind": "hush"}'::json from box`, given: given,
			want: "lacks packet|also has n|the header Kind|" + sqlRecipe + "|" + verdictNoticed, never: "hush"},
		"long id": {sql: addLongID, sent: `select 'shop.' || event_type, '{"x": true}', json_build_object('Nats-Msg-Id', event_id) from box`,
			want: "\nOUTBOX_SUBJECT='shop.{event_type>}'|as the poller's message|" + verdictNoticed},
		"nested long id": {sql: addLongID, sent: `select 'shop.' || event_type, format('{"meta": {"ref": "urn:uuid:%s"}}', event_id), null::json from box`,
			want: "\nOUTBOX_SUBJECT='shop.{event_type>}'|as the poller's message|lacks meta"},
		"no NATS": {given: []string{"NATS_URL="}, want: verdictUncompared + "|set OUTBOX_NATS_URL"},
	})
}

func TestInitWithSeveralTables(t *testing.T) {
	testenv.Full(t)
	const addOther = addLongID + `create table other (like box including all);`
	given := []string{"TABLE=box,other"}
	runPollerCases(t, map[string]pollerCase{
		"second isn't filled": {sql: addOther + `insert into other (event_type) values ('a')`, sent: sentPlain, given: given,
			want: `"other" have NULL in "payload"|` + verdictNoticed},
	})
}

func TestInitKeepsSubjectsOfCoreNATS(t *testing.T) {
	testenv.Full(t)
	const kept = "\nOUTBOX_SUBJECT='{topic>}'|\nOUTBOX_STREAM_SUBJECTS=bill.paid,order.placed|answers requests|" + verdictUncompared
	runPollerCases(t, map[string]pollerCase{
		"name is taken": {sql: addTopic, streams: []jetstream.StreamConfig{{}}, code: 1, want: "Set OUTBOX_STREAM,"},
	})
	plain := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true})
	t.Run("no JetStream", pollerCase{sql: addTopic, given: []string{"NATS_URL=" + plain.URL()}, want: kept + "|enable it"}.run)
}

func TestInitGivesStepsForCursor(t *testing.T) {
	testenv.CI(t)
	const steps = "stop the writers|add a marker|surely sent"
	runPollerCases(t, map[string]pollerCase{
		"no marker": {sql: dropMarker, sent: sentPlain, want: "BACKFILL=false|" + steps},
	})
}
