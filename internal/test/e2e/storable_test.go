package e2e

import (
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// emitOne emits an event whose payload is that expression.
func (b *bundle) emitOne(payload string) (id string) {
	b.Helper()
	return b.text(`select outbox_emit('order', 'created', ` + payload + `)`)
}

func TestParkedEventIsKeptInEveryEncoding(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "LATIN1")
	t.Parallel()
	for encoding, letter := range map[string]string{"LATIN1": "é", "SQL_ASCII": "€", "EUC_JIS_2004": "か゚", "UTF8": "€"} {
		t.Run(encoding, func(t *testing.T) {
			t.Parallel()
			b := setupEncoded(t, encoding)
			b.streaming()
			kept := map[string]string{}
			for _, payload := range []string{`["5 \u20ac \ud83d\ude00"]`, `["5 € 😀"]`, "a\u2028b", "a\x00\xff",
				strings.Repeat("[", 9999) + strings.Repeat("]", 9999), "x" + strings.Repeat(letter, 1<<20)} {
				kept[b.text(`select outbox_emit('order', 'created', $1::bytea, headers => '{"at tempt": 1}')`, []byte(payload))] = payload
			}
			next := b.insert(1)
			b.requireStatus("published", next)
			b.requireStream(next)
			for id, want := range kept {
				got := b.text(`select event ->> 'payload' from outbox_relay_leftovers where id = $1`, id)
				if got != want && got != `\x`+hex.EncodeToString([]byte(want)) && (encoding != "UTF8" || got != `["5 € 😀"]`) {
					t.Errorf("%.40q is kept as %.40q", want, got)
				}
			}
		})
	}
}

// Other publishers choose their ids and subjects, which the relay looks up and records.
func TestForeignTextThatPostgresCannotStore(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "UTF8")
	testenv.OneVersion(t)
	t.Parallel()
	for encoding, text := range map[string]string{"LATIN1": "5€", "EUC_JP": "5😀", "UTF8": "5\xff"} {
		t.Run(encoding, func(t *testing.T) {
			t.Parallel()
			b := setupEncoded(t, encoding)
			requireLeaves(t, b.streaming())
			stream, err := b.js.Stream(t.Context(), "EVENTS")
			b.must(err)
			config := stream.CachedInfo().Config
			config.Subjects = append(config.Subjects, "other.>")
			_, err = b.js.UpdateStream(t.Context(), config)
			b.must(err)
			for _, round := range []string{"resume", "recreate"} {
				for _, subject := range []string{"other." + text, "events.order.created"} {
					_, err := b.js.Publish(t.Context(), subject, nil, jetstream.WithMsgID(text+round+subject))
					b.must(err)
				}
				r := b.streaming()
				b.requireStatus("published", b.insert(1))
				requireLeaves(t, r)
				b.dropSlot()
			}
		})
	}
}

func TestTextThatDoesNotConvertCostsNoEmittedEvent(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "EUC_KR")
	t.Parallel()
	for encoding, text := range map[string]struct{ bad, good string }{
		"EUC_JP": {`\xf5\xa1`, "日ｱ丂"}, "EUC_KR": {`\xfe\xfe`, "한국"}, "EUC_CN": {`\xfe\xfe`, "中文"}, "EUC_TW": {`\xfe\xfe`, "中乂"},
	} {
		t.Run(encoding, func(t *testing.T) {
			t.Parallel()
			b := setupEncoded(t, encoding)
			requireLeaves(t, b.streaming())
			b.exec(`begin`)
			want := []string{b.insertText("payload", text.good), b.emitOne(`'1'`)}
			b.exec(`select pg_logical_emit_message(transactional, E'` + text.bad + `', 'x') from unnest('{t,f}'::bool[]) as transactional`)
			bad := b.insertText("payload", text.bad)
			want = append(want, b.emitOne(`'2'`))
			b.exec(`commit`)
			want = append(want, b.emitOne(`'3'`))
			b.streaming()
			b.requireFailed(bad, "0x")
			if got := string(b.requireStream(want)[0].Data); got != `"`+text.good+`"` {
				t.Errorf("the payload is %s", got)
			}
		})
	}
}

// An enum's value without a label stands for any value that Postgres can't print.
func TestUnsendableTransactionCostsNoOtherEvent(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const subject = "SUBJECT=events.{mood}.{event_type}"
	b := setupFresh(t)
	b.exec(`create type mood as enum ('good', 'bad')`)
	b.exec(`alter table events add column mood mood not null default 'good'`)
	b.exec(`create table unprintable as select 'bad'::mood as mood`)
	b.exec(`delete from pg_catalog.pg_enum where enumlabel = 'bad'`)
	b.migrate(subject)
	b.grant()
	requireLeaves(t, b.streaming(subject))
	var want, bad, fromTable []string
	for range 2 {
		want = append(want, b.emitOne(`'before'`))
		b.exec(`begin`)
		want = append(want, b.insert(1)[0], b.emitOne(`'within'`))
		bad = append(bad, b.text(`insert into events (aggregate_type, event_type, payload, mood) select 'order', 'created', '1', mood from unprintable returning id`))
		fromTable = append(fromTable, b.insert(1)...)
		b.exec(`commit`)
		want = append(want, b.emitOne(`'after'`), b.insert(1)[0])
	}
	r := b.streaming(subject)
	b.requireStream(slices.Insert(want, 3, fromTable...))
	b.requireStatus("failed", bad)
	r.WaitLog("its remaining events are lost if they have no row")
}
