package cli

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// polledTable has four published rows of two types.
const polledTable = `create table box (id serial primary key, event_type text not null, tenant text, payload jsonb, sent_at timestamptz);
	insert into box (event_type, tenant, payload, sent_at)
		select (array['order.placed', 'bill.paid'])[n % 2 + 1], 't' || n, jsonb_build_object('n', n), now() from generate_series(1, 4) n;`

// These statements change polledTable.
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

// sentPlain selects a message for each row, with the payload as its body and no headers.
const sentPlain = `select 'shop.' || event_type, payload::text, null::json from box`

func TestInitLearnsFromPoller(t *testing.T) {
	const invented = "existing consumers will get nothing"
	runPollerCases(t, map[string]pollerCase{
		"mode that is set": {sent: sentPlain, given: []string{"STREAM_MODE=own"},
			streams: []jetstream.StreamConfig{{Name: "A", Subjects: []string{"shop.>"}, Storage: jetstream.MemoryStorage}},
			want:    "\nOUTBOX_STREAM_MODE=own|Warning: the mode own refuses"},
		"consumed messages": {filter: "shop.order.*",
			streams: []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}, Retention: jetstream.InterestPolicy}},
			want:    "'shop.{event_type>}'|\nOUTBOX_STREAM_MODE=any|shop.bill.paid, which match no consumer's filter"},
		"other publisher": {sent: sentPlain + ` union all select 'shop.hush', 'hush', null`,
			want: "STREAM_MODE=own|may have other publishers", never: "hush"},
		"serial ids of a stranger": {sent: `select 'shop.hush', 'hush', json_build_object('Nats-Msg-Id', id::text) from box`, want: invented, never: "hush"},
		"common payload":           {sql: `update box set payload = '{"ok": true}'`, sent: sentPlain + " limit 1", want: invented},
		"key-value bucket": {sent: sentPlain, streams: []jetstream.StreamConfig{{Name: "KV_a", Subjects: []string{"shop.>"}}},
			want: invented, never: "KV_a"},
		"computed subject": {sent: `select 'shop.paid', payload::text, null::json from box where id = 1`,
			want: invented + "|consumers of shop.paid in stream SHOP will notice"},
		"dead letters":        {sent: `select 'shop.dlq.' || event_type, payload::text, null::json from box`, want: invented},
		"type without a pair": {sent: sentPlain + " where id = 2", want: "for some kinds of rows, which the relay sends on shop.bill.paid"},
		"second table": {sql: `create table other (like box including all)`, sent: sentPlain, given: []string{"TABLE=box,other"},
			want: "only the messages of public.box"},
		"size limit": {sent: sentPlain, streams: []jetstream.StreamConfig{{Name: "A", Subjects: []string{"shop.>"}, MaxMsgSize: 200}},
			want: "max_msg_size"},
		"id that a consumer reuses": {sql: addLongID, want: "'shop.{event_type>}'", verdict: same, never: "hush",
			sent: `select 'shop.' || event_type, payload::text, json_build_object('Nats-Msg-Id', event_id) from box where id > 1
				union all select 'shop.mail', '{"token": "hush"}', json_build_object('Message-Id', event_id) from box`},
		"stray pair":    {sent: `select 'shop.ping', payload::text, '{"Nats-Msg-Id": "x"}'::json from box where id = 1`, want: invented},
		"given subject": {sent: sentPlain, given: []string{"SUBJECT=shop.{event_type}"}, want: "shop.order=2Eplaced|another subject"},
		"NULL in the subject": {sql: `insert into box (event_type) values ('a')`,
			sent: `select 'shop.' || tenant, payload::text, null::json from box where id < 5`, want: "tenant is NULL in some rows"},
		"marker's values": {sql: `alter table box drop sent_at, add state int; update box set state = case when id < 4 then 7 else 3 end`,
			sent: sentPlain + " where state = 7", want: "STATUS_PENDING=3|STATUS_PUBLISHED=7", verdict: same},
	})
}

func TestInitProposesConstants(t *testing.T) {
	runPollerCases(t, map[string]pollerCase{
		"structured CloudEvent with attributes": {sent: selectEnvelopes(`'specversion', '1.0'`, ``), given: []string{"HEADERS=cloudevents"},
			want: "Set OUTBOX_HEADERS=minimal", verdict: noticed},
		"values that only look constant": {sql: `update box set payload = payload || '{"region": "eu"}', event_type = 'a'`,
			sent: selectEnvelopes(`'type', event_type, 'topic', event_type, 'region', 'eu', 'at', now() + '2s', 'ts', extract(epoch from now())::bigint`, ``),
			want: "lacks at, region, ts, type|" + sqlRecipe, never: "Review"},
		"value that no env file can have": {sent: selectEnvelopes(`'price', '$5'`, ``), want: "lacks price", never: "Review"},
	})
}

func TestInitWarnsOnlyOfDifferences(t *testing.T) {
	testenv.CI(t)
	const addTime = `alter table box add created_at timestamptz default '2026-01-02 03:04:05.678901Z'; create index on box (id) where sent_at is null;`
	const addDueTime = addLongID + `alter table box add available_at timestamptz not null default now()`
	const sentWithID = `select 'shop.' || event_type, payload::text, json_build_object('Nats-Msg-Id', event_id) from box`
	runPollerCases(t, map[string]pollerCase{
		"column that no pair has": {sql: `alter table box add lane text`, sent: sentPlain, want: "consumers don't get lane"},
		"another time": {sql: addTime, sent: selectEnvelopes(`'at', '2026-01-02T03:04:05.123Z'`, ``),
			given: []string{"PAYLOAD_COLUMNS=payload:data,created_at:at"}, want: "the body's member at", verdict: noticed},
		"due column":          {sql: addDueTime, sent: sentWithID, want: "a suffix in Nats-Msg-Id"},
		"due column with any": {sql: addDueTime, sent: sentWithID, given: []string{"STREAM_MODE=any"}, want: "a suffix in Outbox-Id", never: sqlRecipe},
		"number as a string": {sql: `alter table box add id_text text; update box set id_text = id`, sent: selectEnvelopes(`'id', id::text, 'n', id`, ``),
			want: "id_text:id,id:n", verdict: same},
		"aggregate id that equals the id": {sql: `alter table box add aggregate_id text; update box set aggregate_id = id`,
			sent:    selectEnvelopes(`'id', id::text`, ``),
			verdict: noticed, never: "aggregate_id:id"},
	})
}

func TestInitComparesWithoutPairs(t *testing.T) {
	testenv.CI(t)
	const sentBefore = `select 'shop.' || event_type, '{"n": "hush"}', null::json from box`
	given := []string{"SUBJECT=shop.{event_type>}"}
	runPollerCases(t, map[string]pollerCase{
		"no JSON": {sent: `select 'shop.' || event_type, 'hush', null::json from box`, given: given,
			want: "another body", verdict: noticed, never: "hush"},
		"same members": {sent: sentBefore, given: given, verdict: uncompared, never: "will notice|hush"},
		"encoded dots": {sent: sentBefore, given: []string{"SUBJECT=shop.{event_type}"},
			want: "another subject, shop.|OUTBOX_SUBJECT='shop.{event_type>}'", verdict: noticed},
		"encoded dots without messages": {given: []string{"SUBJECT=shop.{event_type}"}, want: "write shop.{event_type>}"},
		"one type has another body": {sent: sentPlain + ` where id % 2 = 0 union all select 'shop.bill.paid', '{"bill": 1}', null`,
			want: "consumers of shop.bill.paid|lacks bill", verdict: noticed},
		"long id as a cause": {sql: addLongID, sent: `select 'shop.mail', 'hush', json_build_object('Causation-Id', event_id) from box`,
			verdict: uncompared, never: "hush"},
		"emptied work queue": {streams: []jetstream.StreamConfig{{Name: "SHOP", Subjects: []string{"shop.>"}, Retention: jetstream.WorkQueuePolicy}},
			verdict: uncompared, want: "pause a consumer until a few messages wait, and run init again"},
		"rows are deleted": {sent: sentBefore, given: append(given, "AFTER_PUBLISH=delete"), want: "the poller deletes its rows", never: "catch up"},
		"new stream":       {sent: sentBefore, given: []string{"STREAM=NEW", "SUBJECT=new.{event_type>}"}, verdict: uncompared},
		"emptied table":    {sql: `delete from box`, verdict: uncompared, want: "pause the poller"},
	})
}

func TestInitSeveralTables(t *testing.T) {
	const addOther = addLongID + `create table other (like box including all);`
	given := []string{"TABLE=box,other"}
	runPollerCases(t, map[string]pollerCase{
		"first is empty": {sql: addOther, sent: sentPlain, given: []string{"TABLE=other,box"},
			want: "list a table with rows first", never: "pause the poller"},
		"messages of the second": {sql: addOther, sent: sentPlain + ` union all select 'shop.mail.sent', '{"n": 9}', null`, given: given,
			want: "only the messages of public.box", verdict: same, never: "other publishers"},
		"ids of the second": {sql: addOther, sent: `select 'shop.' || event_type, payload::text, json_build_object('Nats-Msg-Id', event_id) from box`,
			given: given, want: "Nats-Msg-Id begins with the table's name", verdict: noticed},
	})
}

func TestInitKeepsSubjectsOfCoreNATS(t *testing.T) {
	const kept = "\nOUTBOX_SUBJECT='{topic>}'|\nOUTBOX_STREAM_SUBJECTS=bill.paid,order.placed|answers requests"
	runPollerCases(t, map[string]pollerCase{
		"no stream":         {sql: addTopic, streams: []jetstream.StreamConfig{}, want: kept, verdict: uncompared},
		"unrelated stream":  {sql: addTopic, want: kept, verdict: uncompared, never: "won't get them"},
		"cursor":            {sql: addTopic + dropMarker, want: kept, verdict: uncompared},
		"nothing published": {sql: addTopic + `update box set sent_at = null`, want: "SUBJECT='events.{topic>}'"},
		"topics with ids":   {sql: addTopic + `insert into box (topic) select 'a.' || generate_series(1, 99)`, asks: "OUTBOX_STREAM_SUBJECTS"},
		"wildcard as topic": {sql: addTopic + `insert into box (topic) values ('a.>')`, asks: "OUTBOX_STREAM_SUBJECTS"},
	})
}

func TestInitGivesStepsForCursor(t *testing.T) {
	const steps = "stop the writers|add a marker|surely sent"
	runPollerCases(t, map[string]pollerCase{
		"no NATS": {sql: dropMarker, given: []string{"NATS_URL="}, want: steps},
		"marker was added": {sql: `update box set sent_at = null`, sent: sentPlain,
			want: "surely sent|If it deletes", never: "BACKFILL=false|add a marker"},
		"earlier variables": {sql: `update box set sent_at = null`, given: []string{"AFTER_PUBLISH=keep", "BACKFILL=false"}, want: "stop the writers|unset"},
		"poller marks":      {sent: sentPlain, never: steps},
		"poller deletes":    {sql: dropMarker, sent: sentPlain, given: []string{"AFTER_PUBLISH=delete", "BACKFILL=true"}, never: steps},
	})
}

func TestPairsOutrankNames(t *testing.T) {
	testenv.CI(t)
	const (
		addBody      = addLongID + `alter table box add wire jsonb; update box set wire = jsonb_build_object('meta', json_build_object('id', id), 'data', payload);`
		sentWithID   = `, json_build_object('Nats-Msg-Id', event_id) from box`
		sentWrapped  = `select 'shop.' || event_type, json_build_object('meta', json_build_object('id', id), 'data', payload)::text` + sentWithID
		sentWithOwn  = `select 'shop.' || event_type, payload::text, headers from box`
		addOwnHeader = addLongID + `alter table box add headers jsonb; update box set headers = jsonb_build_object('Region', 'r' || id, `
	)
	runPollerCases(t, map[string]pollerCase{
		"attempt as member and header": {sql: `alter table box add attempt int; update box set attempt = 10 + id`,
			sent: selectEnvelopes(`'attempt', attempt`, `'Try', attempt::text`),
			want: "PAYLOAD_COLUMNS=attempt,payload:data|attempt:Try|relay never writes attempt", verdict: same},
		"attempt that is always the first": {sql: `alter table box add attempt int default 1`,
			sent: selectEnvelopes(`'attempt', attempt`, ``), want: "PAYLOAD_COLUMNS=attempt,payload:data", verdict: same},
		"attempt that the poller raises": {sql: `alter table box add attempt int default 0; update box set attempt = 1`,
			sent: selectEnvelopes(`'attempt', attempt`, ``), want: "the relay sends 0|1:attempt", verdict: noticed},
		"attempts that equal a constant": {sql: `alter table box add attempts int default 1`,
			sent: selectEnvelopes(`'version', 1`, ``), want: "1:version", verdict: same, never: "never writes"},
		"column that only the poller fills": {
			sql:  `alter table box add locked_by text; update box set locked_by = 'w' || id; insert into box (event_type, payload) values ('bill.paid', '{}')`,
			sent: selectEnvelopes(`'worker', locked_by`, ``) + " where id < 5", verdict: noticed, never: "locked_by:worker"},
		"body named like an error": {sql: `alter table box rename payload to failure_report`,
			sent: `select 'shop.' || event_type, failure_report::text, null::json from box`, want: "COLUMN_PAYLOAD=failure_report", verdict: same},
		"body named like headers": {sql: `alter table box add metadata jsonb; update box set metadata = jsonb_build_object('number', id)`,
			sent: `select 'shop.' || event_type, metadata::text, null::json from box`, want: "COLUMN_PAYLOAD=metadata", verdict: same, never: "COLUMN_HEADERS"},
		"body that old rows lack": {sql: addBody + `update box set wire = null where id = 1`, sent: sentWrapped,
			want: "COLUMN_PAYLOAD=wire|Fill wire", verdict: noticed, never: "let a trigger"},
		"body with one wrong member": {sql: addBody + `update box set wire = wire || '{"meta": 0}'`, sent: sentWrapped,
			want: "COLUMN_PAYLOAD=wire|member meta is 0", verdict: noticed},
		"columns of the manual without a pair": {
			sql:  addTopic + `alter table box add headers jsonb, add nats_subject text default 'shop.a', add nats_body jsonb default '{}', add nats_headers jsonb`,
			want: "COLUMN_PAYLOAD=nats_body|COLUMN_HEADERS=nats_headers|{nats_subject>}"},
		"headers named like a body": {sql: `alter table box add envelope jsonb; update box set envelope = jsonb_build_object('Region', 'r' || id)`,
			sent: `select 'shop.' || event_type, payload::text, envelope from box`, want: "envelope:*", verdict: same},
		"headers with the row's id": {sql: addOwnHeader + `'Nats-Msg-Id', event_id, 'ce-id', event_id)`, sent: sentWithOwn,
			want: "COLUMN_HEADERS=headers", verdict: same, never: "parked"},
		"headers with another id": {sql: addOwnHeader + `'Nats-Msg-Id', 'x' || id)`, sent: sentWithOwn,
			want: `its members as headers would get rows parked: the row's header "Nats-Msg-Id"`, verdict: noticed},
	})
}
