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
	runPollerCases(t, map[string]pollerCase{
		"structured CloudEvent": {sent: selectEnvelopes(`'specversion', '1.0', 'source', 'it''s,a:b', 'revision', 2`, `'Producer', 'shop'`),
			want: `PAYLOAD_COLUMNS="payload:data,2:revision,'it''s,a:b':source,'1.0':specversion"|HEADER_COLUMNS="'shop':Producer|OUTBOX_HEADERS=minimal|` +
				"Review these constants|" + verdictSame},
		"structured CloudEvent with attributes": {sent: selectEnvelopes(`'specversion', '1.0'`, ``), given: []string{"HEADERS=cloudevents"},
			want: "Set OUTBOX_HEADERS=minimal|" + verdictNoticed},
		"two pairs": {sent: selectEnvelopes(`'v', 'x'`, `'A', 'x'`) + " limit 2", want: "lacks v|3 pairs|" + verdictNoticed, never: "'x':"},
		"secrets and traces": {want: "'x':author|lacks apiKey, signature, trace_id|" + verdictNoticed, never: "hush",
			sent: selectEnvelopes(`'apiKey', 'hush', 'signature', 'hush', 'trace_id', 'hush', 'author', 'x'`,
				`'X-Auth', 'hush', 'Cookie', 'hush', 'X-Hub-Signature-256', 'hush', 'b3', 'hush', 'tracestate', 'hush', 'Who', 'Bearer hush'`)},
		"values that only look constant": {sql: `update box set payload = payload || '{"region": "eu"}', event_type = 'a'`,
			sent: selectEnvelopes(`'type', event_type, 'topic', event_type, 'region', 'eu', 'at', now() + '2s', 'ts', extract(epoch from now())::bigint`, ``),
			want: "lacks at, region, ts, type|" + sqlRecipe, never: "Review"},
		"value that no env file can have": {sent: selectEnvelopes(`'price', '$5'`, ``), want: "lacks price", never: "Review"},
	})
}

func TestInitWarnsOnlyOfDifferences(t *testing.T) {
	const addTime = `alter table box add created_at timestamptz default '2026-01-02 03:04:05.678901Z'; create index on box (id) where sent_at is null;`
	const addDueTime = addLongID + `alter table box add available_at timestamptz not null default now()`
	const sentWithID = `select 'shop.' || event_type, payload::text, json_build_object('Nats-Msg-Id', event_id) from box`
	runPollerCases(t, map[string]pollerCase{
		"columns that were never sent": {sent: sentPlain, want: verdictSame, never: "Warning",
			sql: addTime + `alter table box add lane text default 'slow', add recipient text default 'Zoë', add context json default '{"a b": 1}'`},
		"column that no pair has": {sql: `alter table box add lane text`, sent: sentPlain, want: "consumers don't get lane"},
		"digits of a time": {sql: addTime, sent: selectEnvelopes(`'at', '2026-01-02T03:04:05.678Z'`, `'At', '2026-01-02T03:04:05.6789010+00:00'`),
			want: verdictSame, never: "Warning"},
		"another time": {sql: addTime, sent: selectEnvelopes(`'at', '2026-01-02T03:04:05.123Z'`, ``),
			given: []string{"PAYLOAD_COLUMNS=payload:data,created_at:at"}, want: "the body's member at|" + verdictNoticed},
		"due column":          {sql: addDueTime, sent: sentWithID, want: "a suffix in Nats-Msg-Id"},
		"due column with any": {sql: addDueTime, sent: sentWithID, given: []string{"STREAM_MODE=any"}, want: "a suffix in Outbox-Id", never: sqlRecipe},
		"column that a trigger fills": {sent: `select 'shop.' || event_type, wire, null::json from box where wire is not null`,
			sql:  `alter table box add wire text; update box set wire = 'number=' || id; insert into box (event_type) values ('bill.paid')`,
			want: `COLUMN_PAYLOAD=wire|have NULL in "wire"|` + verdictNoticed},
		"empty bodies of the poller": {sql: addLongID + `insert into box (event_type) values ('bill.paid')`, want: verdictSame, never: "have NULL",
			sent: `select 'shop.' || event_type, coalesce(payload::text, ''), json_build_object('Nats-Msg-Id', event_id) from box`},
		"number as a string": {sql: `alter table box add id_text text; update box set id_text = id`, sent: selectEnvelopes(`'id', id::text, 'n', id`, ``),
			want: "id_text:id,id:n|" + verdictSame},
		"aggregate id that equals the id": {sql: `alter table box add aggregate_id text; update box set aggregate_id = id`, sent: selectEnvelopes(`'id', id::text`, ``),
			want: verdictNoticed, never: "aggregate_id:id"},
		"generated column": {sql: `alter table box add wire jsonb generated always as (payload -> 'n') stored`, given: []string{"COLUMN_PAYLOAD=wire"},
			code: 1, want: "is generated|" + sqlRecipe},
	})
}

func TestInitComparesWithoutPairs(t *testing.T) {
	const sentBefore = `select 'shop.' || event_type, '{"n": "hush"}', null::json from box`
	given := []string{"SUBJECT=shop.{event_type>}"}
	runPollerCases(t, map[string]pollerCase{
		"other members": {sent: `select 'shop.' || event_type, '{"packet": "hush"}', '{"Kind": "hush"}'::json from box`, given: given,
			want: "lacks packet|also has n|the header Kind|" + sqlRecipe + "|" + verdictNoticed, never: "hush"},
		"no JSON":      {sent: `select 'shop.' || event_type, 'hush', null::json from box`, given: given, want: "another body|" + verdictNoticed, never: "hush"},
		"same members": {sent: sentBefore, given: given, want: verdictUncompared, never: "will notice|hush"},
		"encoded dots": {sent: sentBefore, given: []string{"SUBJECT=shop.{event_type}"},
			want: "another subject, shop.|OUTBOX_SUBJECT='shop.{event_type>}'|" + verdictNoticed},
		"encoded dots without messages": {given: []string{"SUBJECT=shop.{event_type}"}, want: "write shop.{event_type>}"},
		"one type has another body": {sent: sentPlain + ` where id % 2 = 0 union all select 'shop.bill.paid', '{"bill": 1}', null`,
			want: "consumers of shop.bill.paid|lacks bill|" + verdictNoticed},
		"long id": {sql: addLongID, sent: `select 'shop.' || event_type, '{"x": true}', json_build_object('Nats-Msg-Id', event_id) from box`,
			want: "\nOUTBOX_SUBJECT='shop.{event_type>}'|as the poller's message|" + verdictNoticed},
		"nested long id": {sql: addLongID, sent: `select 'shop.' || event_type, format('{"meta": {"ref": "urn:uuid:%s"}}', event_id), null::json from box`,
			want: "\nOUTBOX_SUBJECT='shop.{event_type>}'|as the poller's message|lacks meta"},
		"long id as a cause": {sql: addLongID, sent: `select 'shop.mail', 'hush', json_build_object('Causation-Id', event_id) from box`,
			want: verdictUncompared, never: "hush"},
		"emptied work queue": {streams: []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}, Retention: jetstream.WorkQueuePolicy}},
			want: verdictUncompared + "|pause a consumer until a few messages wait, and run init again"},
		"rows are deleted": {sent: sentBefore, given: append(given, "AFTER_PUBLISH=delete"), want: "the poller deletes its rows", never: "catch up"},
		"new stream":       {sent: sentBefore, given: []string{"STREAM=NEW", "SUBJECT=new.{event_type>}"}, want: verdictUncompared},
		"emptied table":    {sql: `delete from box`, want: verdictUncompared + "|pause the poller"},
		"no NATS":          {given: []string{"NATS_URL="}, want: verdictUncompared + "|set OUTBOX_NATS_URL"},
	})
}

func TestInitWithSeveralTables(t *testing.T) {
	const addOther = addLongID + `create table other (like box including all);`
	given := []string{"TABLE=box,other"}
	runPollerCases(t, map[string]pollerCase{
		"first is empty": {sql: addOther, sent: sentPlain, given: []string{"TABLE=other,box"}, want: "list a table with rows first", never: "pause the poller"},
		"messages of the second": {sql: addOther, sent: sentPlain + ` union all select 'shop.mail.sent', '{"n": 9}', null`, given: given,
			want: "only the messages of public.box|" + verdictSame, never: "other publishers"},
		"ids of the second": {sql: addOther, sent: `select 'shop.' || event_type, payload::text, json_build_object('Nats-Msg-Id', event_id) from box`,
			given: given, want: "Nats-Msg-Id begins with the table's name|" + verdictNoticed},
		"second isn't filled": {sql: addOther + `insert into other (event_type) values ('a')`, sent: sentPlain, given: given,
			want: `"other" have NULL in "payload"|` + verdictNoticed},
	})
}

func TestInitKeepsSubjectsOfCoreNATS(t *testing.T) {
	const kept = "\nOUTBOX_SUBJECT='{topic>}'|\nOUTBOX_STREAM_SUBJECTS=bill.paid,order.placed|answers requests|" + verdictUncompared
	runPollerCases(t, map[string]pollerCase{
		"no stream":         {sql: addTopic, streams: []jetstream.StreamConfig{}, want: kept},
		"unrelated stream":  {sql: addTopic, want: kept, never: "won't get them"},
		"cursor":            {sql: addTopic + dropMarker, want: kept},
		"nothing published": {sql: addTopic + `update box set sent_at = null`, want: "SUBJECT='events.{topic>}'"},
		"topics with ids":   {sql: addTopic + `insert into box (topic) select 'a.' || generate_series(1, 99)`, code: 1, want: "Set OUTBOX_STREAM_SUBJECTS"},
		"wildcard as topic": {sql: addTopic + `insert into box (topic) values ('a.>')`, code: 1, want: "Set OUTBOX_STREAM_SUBJECTS"},
		"name is taken":     {sql: addTopic, streams: []jetstream.StreamConfig{{}}, code: 1, want: "Set OUTBOX_STREAM,"},
	})
	plain := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true})
	t.Run("no JetStream", pollerCase{sql: addTopic, given: []string{"NATS_URL=" + plain.URL()}, want: kept + "|enable it"}.run)
}

func TestInitGivesStepsForCursor(t *testing.T) {
	const steps = "stop the writers|add a marker|surely sent"
	runPollerCases(t, map[string]pollerCase{
		"no marker":         {sql: dropMarker, sent: sentPlain, want: "BACKFILL=false|" + steps},
		"no NATS":           {sql: dropMarker, given: []string{"NATS_URL="}, want: steps},
		"marker was added":  {sql: `update box set sent_at = null`, sent: sentPlain, want: "surely sent|If it deletes", never: "BACKFILL=false|add a marker"},
		"earlier variables": {sql: `update box set sent_at = null`, given: []string{"AFTER_PUBLISH=keep", "BACKFILL=false"}, want: "stop the writers|unset"},
		"poller marks":      {sent: sentPlain, never: steps},
		"poller deletes":    {sql: dropMarker, sent: sentPlain, given: []string{"AFTER_PUBLISH=delete", "BACKFILL=true"}, never: steps},
	})
}
