package e2e

import (
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// setupServed has a seasoned outbox without failures, for a relay that serves HTTP.
func setupServed(t *testing.T) *bundle {
	b := setup(t)
	b.forgetFailures()
	b.serveMetrics()
	return b
}

// setupAlone is setupServed on a cluster of its own, for faults that would reach other tests.
func setupAlone(t *testing.T, settings map[string]string) *bundle {
	b := setupFreshOn(t, testenv.OwnPostgres(t, settings), testenv.NATSOptions{})
	b.serveMetrics()
	return b
}

func setupServedTenant(t *testing.T) *tenants {
	b := setupTenants(t, 1)
	b.forgetFailures()
	b.serveMetrics()
	return b
}

func setupServedGuest(t *testing.T, variables ...string) guest {
	g := setupGuest(t, textbookTable, slices.Concat(textbookVariables, variables)...)
	g.serveMetrics()
	g.migrate()
	return g
}

// proxyPostgres returns a proxy, and the variable that leads a relay through it.
func (b *bundle) proxyPostgres() (*testenv.Proxy, string) {
	address, err := url.Parse(b.url)
	b.must(err)
	proxy := testenv.NewProxy(b, address.Host)
	address.Host = proxy.Addr()
	return proxy, "POSTGRES_URL=" + address.String()
}

// holdOpen runs statements in a transaction, and returns a fix that rolls it back.
func (b *bundle) holdOpen(sql string) func(string) {
	conn := b.connect()
	_, err := conn.Exec(b.Context(), "begin; "+sql)
	b.must(err)
	return func(string) {
		_, err := conn.Exec(b.Context(), "rollback")
		b.must(err)
	}
}

// raiseAt creates a trigger that raises an error, and returns a fix that drops it.
func (b *bundle) raiseAt(event, condition, code string) func(string) {
	b.exec(fmt.Sprintf(`create function public.refuse() returns trigger as $$ begin raise 'not now' using errcode = '%s'; end $$ language plpgsql;
		create trigger refuse before %s for each row when (%s) execute function public.refuse()`, code, event, condition))
	return b.fixBy(`drop function public.refuse() cascade`)
}

func (b *bundle) fixBy(sql string) func(string) { return func(string) { b.exec(sql) } }

// whileFrozen lets a relay see the results of several steps at once.
func whileFrozen(r *testenv.Relay, steps func()) {
	r.Freeze()
	defer r.Thaw()
	steps()
}

const (
	forgeEvent    = `select pg_logical_emit_message(true, 'outbox_event:' || 'events'::regclass::oid, repeat('a', 64) || ' x')`
	insertTenant  = `insert into tenant_1.events (aggregate_type, event_type, payload) values ('order', 'created', '{}')`
	reloadConfig  = `select pg_reload_conf()`
	insertRefused = `insert into box (meta) values ('{"ce-id": "no"}')`
)

// useMode gives a bundle the stage's stream mode.
func (t stage) useMode(b *bundle) *bundle {
	if t.mode == "any" {
		b.useAnyStream(jetstream.StreamConfig{})
	}
	return b
}

func (t stage) setupTenant() *tenants {
	b := setupServedTenant(t.T)
	t.useMode(b.bundle)
	return b
}

func (t stage) setupGuest(variables ...string) guest {
	g := setupServedGuest(t.T, variables...)
	if t.mode == "any" {
		delete(g.env, "OUTBOX_STREAM_DUPLICATE_WINDOW")
	}
	t.useMode(g.bundle)
	return g
}

// fixByVariable returns a fix that restarts the relay with a setting, which the remedy must name.
func (b *bundle) fixByVariable(r *testenv.Relay, setting string) func(string) {
	return func(remedy string) {
		requireWords(b, remedy, "OUTBOX_"+setting)
		b.runToEnd(0, "wait")
		requireLeaves(b, r)
		b.env = b.with(setting)
		b.streaming()
	}
}

func (b *bundle) acceptGaps(remedy string) {
	requireWords(b, remedy, "`outbox-relay verify --accept-gaps`")
	b.runToEnd(0, "verify", "--accept-gaps", "--yes")
}

// publishAndStop leaves a relay that has published all events, and a free slot.
func (b *bundle) publishAndStop(commit func()) {
	r := b.streaming()
	commit()
	b.runToEnd(0, "wait")
	requireLeaves(b, r)
	b.awaitFreeSlot()
}

// causeSlotGap returns a cause in which a statement makes the slot miss an event without a row.
func causeSlotGap(statement string) func(stage) scene {
	return func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.publishAndStop(func() { b.emitMany(1) })
		b.emitMany(1)
		b.exec(statement, b.slot())
		return scene{b, b.streaming(), b.acceptGaps}
	}
}

// liveCases are the rows of boardCases that need servers: the relay meets their problem first-hand, or a query finds it.
var liveCases = []boardCase{
	{name: "healthy", cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		return scene{bundle: b, relay: b.streaming()}
	}},
	{name: "lost slot that had only rows", cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.publishAndStop(func() { b.insert(1) })
		b.dropSlot()
		return scene{bundle: b, relay: b.streaming()}
	}},
	{name: "lost slot with emitted events", kinds: openGap, says: "outbox_emit from .* to ", cause: causeSlotGap(`select pg_drop_replication_slot($1)`)},
	{name: "advanced slot with emitted events", kinds: openGap, says: "outbox_emit from .* to ",
		cause: causeSlotGap(`select pg_replication_slot_advance($1, pg_current_wal_lsn())`)},
	{fate: startFails, found: refusedStart, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.publishAndStop(func() { b.insert(1) })
		b.exec(`create rule frozen as on update to events do instead nothing`)
		return scene{b, nil, func(remedy string) {
			requireWords(t, strings.ToLower(remedy), "rule")
			b.exec(`drop rule frozen on events`)
			b.streaming()
		}}
	}},
	{only: hasSeveralStreams, fate: blocked, kinds: kinds{problem.SubjectUnserved}, found: kinds{problem.StreamRefuses}, wait: waitHolds,
		says: "EVENTS.*is gone.*restore the stream",
		cause: func(t stage) scene {
			b := t.useMode(setupServed(t.T))
			r := b.streaming()
			b.requireStatus("published", b.insert(1))
			b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
			return scene{b, r, func(string) { b.declareStream(jetstream.StreamConfig{}) }}
		}},
	{only: createsStream, kinds: kinds{problem.StreamSettings}, says: "no age limit.*--max-age=1h", cause: func(t stage) scene {
		b := setupServed(t.T)
		b.env["OUTBOX_STREAM_MAX_AGE"] = "1h"
		r := b.streaming()
		created := b.stream().CachedInfo().Config
		b.declareStream(jetstream.StreamConfig{Subjects: created.Subjects})
		return scene{b, r, func(string) { b.declareStream(created) }}
	}},
	{fate: blocked, kinds: kinds{problem.SessionFailed}, found: kinds{problem.NoRelay}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		proxy, through := b.proxyPostgres()
		r := b.streaming(through)
		proxy.Refuse(true)
		proxy.Cut()
		return scene{b, r, func(string) { proxy.Refuse(false) }}
	}},
	{fate: blocked, kinds: kinds{problem.SlotAwaitsTransaction, problem.SlowStart}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		b.holdOpen(`select pg_current_xact_id()`)
		return scene{b, b.start(), b.runStatement}
	}},
	{fate: blocked, kinds: kinds{problem.SlotAwaitsPrepared}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, map[string]string{"max_prepared_transactions": "1"}))
		b.exec(`begin; select pg_current_xact_id(); prepare transaction 'it''s open'`)
		return scene{b, b.start(), b.runStatement}
	}},
	{fate: blocked, kinds: kinds{problem.Halted}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming("ON_FATAL=wait", "ON_REJECT=halt")
		b.reject(1)
		return scene{b, r, func(string) { b.pasteCommand(b.fetchBody("/readyz"), "park") }}
	}},
	{kinds: kinds{problem.NoTakeover}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.streaming("HTTP_ADDR=")
		proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
		proxy.Refuse(true)
		return scene{b, b.start("NATS_URL=nats://" + proxy.Addr()), func(string) { proxy.Refuse(false) }}
	}},
	{only: oneMode{"own", "with any, the relay has another word for it: see the next row"}, fate: blocked, wait: waitHolds,
		kinds: kinds{problem.Interrupted}, found: kinds{problem.StreamRefuses}, cause: causeFullStream},
	{name: "the only stream is full", only: oneMode{"any", "see the previous row"}, fate: blocked, wait: waitHolds,
		kinds: kinds{problem.EventWaits}, found: kinds{problem.StreamRefuses}, cause: causeFullStream},
	{fate: blocked, kinds: kinds{problem.RecordingRefused}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		fix := b.raiseAt("update on outbox_relay_checkpoints", "true", "disk_full")
		b.insert(1)
		return scene{b, r, fix}
	}},
	{fate: blocked, kinds: kinds{problem.SlowRecord, problem.Unrecorded, problem.Stalled}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		r := b.streaming()
		b.exec(`create table bar as select 1; grant select on bar to public;
			create function await_bar() returns trigger language plpgsql as $$
				begin while exists (select from public.bar) loop perform pg_sleep(0.1); end loop; return null; end $$;
			create trigger await_bar before update on events execute function await_bar()`)
		b.insert(70_000)
		return scene{b, r, b.fixBy(`delete from bar`)}
	}},
	{fate: blocked, kinds: kinds{problem.EventAwaitsTable, problem.TableFailing}, wait: waitHolds, cause: func(t stage) scene {
		b := t.setupTenant()
		requireLeaves(t, b.streaming())
		b.exec(`alter table tenant_1.events rename column event_type to kind; select tenant_1.outbox_emit('invoice', 'sent', '{}'::text)`)
		b.bundle.insert(1)
		return scene{b.bundle, b.start(), b.fixBy(`alter table tenant_1.events rename column kind to event_type`)}
	}},
	{fate: blocked, kinds: kinds{problem.RequestAwaitsLock, problem.TableLocked, problem.NotChecked}, wait: waitHolds, cause: func(t stage) scene {
		b := t.setupTenant()
		b.env["OUTBOX_BACKFILL"] = "false"
		b.exec(insertTenant + `; update tenant_1.events set status = 'failed', failed_at = now()`)
		s := scene{bundle: b.bundle, relay: b.streaming()}
		whileFrozen(s.relay, func() {
			b.exec(`select tenant_1.outbox_retry_all()`)
			s.fix = b.holdOpen(`lock table tenant_1.events`)
		})
		return s
	}},
	{fate: blocked, kinds: kinds{problem.Invisible}, wait: waitHolds, cause: func(t stage) scene {
		b, _ := setupStoppedStandby(t.T)
		t.useMode(b)
		r := b.streaming()
		b.insert(1)
		b.runToEnd(0, "wait") // the relay has no commit of its own to make
		b.setStandbyNames("replica")
		b.beginCommit()
		return scene{b, r, func(string) { b.setStandbyNames("") }}
	}},
	{fate: blocked, kinds: kinds{problem.StandbySlotBehind}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupFreshOn(t, testenv.OwnPostgresSince(t, 17, nil), testenv.NATSOptions{}))
		b.serveMetrics()
		r := b.streaming()
		b.exec(`select pg_create_physical_replication_slot('away', true)`)
		b.exec(`alter system set synchronized_standby_slots = 'away'`)
		b.exec(reloadConfig)
		b.insert(1)
		return scene{b, r, func(string) {
			b.exec(`alter system reset synchronized_standby_slots`)
			b.exec(reloadConfig)
		}}
	}},
	{fate: blocked, found: kinds{problem.SlotUnusable}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, map[string]string{"max_slot_wal_keep_size": "0"}))
		requireLeaves(t, b.streaming())
		b.awaitFreeSlot()
		b.exec(`select pg_current_xact_id(), pg_switch_wal()`)
		b.exec(`checkpoint`)
		return scene{b, nil, func(string) { b.streaming() }}
	}},
	{only: comparesStream, kinds: kinds{problem.StreamGap}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		return scene{b, b.loseStreamAndAdopt(), func(string) { b.runToEnd(0, "verify", "--repair", "--yes") }}
	}},
	{only: comparesStream, fate: startFails, found: kinds{problem.StreamMismatch}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.requireStatus("published", b.insert(3))
		requireLeaves(t, r)
		config := b.stream().CachedInfo().Config
		b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
		_, err := b.js.CreateStream(t.Context(), config)
		b.must(err)
		return scene{b, nil, func(remedy string) {
			b.followAdopt(remedy, "NATS_USER=", "NATS_PASSWORD=")
			b.streaming()
		}}
	}},
	{kinds: kinds{problem.RowsPassed}, wait: waitFails, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		ids := b.insert(2)
		b.requireStatus("published", ids)
		b.exec(`update events set status = 'pending' where id = any ($1)`, ids)
		return scene{b, r, func(remedy string) {
			b.env["OUTBOX_NATS_USER"] = ""
			b.env["OUTBOX_NATS_PASSWORD"] = ""
			b.pasteCommand(remedy, "replay")
			if n := len(b.messages()); n != 5 {
				t.Errorf("the stream has %d messages after the remedy, want 5", n)
			}
		}}
	}},
	{kinds: kinds{problem.Skipped}, wait: waitFails, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.exec(forgeEvent)
		return scene{b, r, b.runStatement}
	}},
	{kinds: kinds{problem.SkipsUnrecorded}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.exec(`drop table outbox_relay_skipped; ` + forgeEvent)
		return scene{b, r, func(remedy string) {
			requireWords(t, remedy, "`outbox-relay migrate`")
			b.runToEnd(0, "migrate")
			b.acceptGaps(remedy)
		}}
	}},
	{kinds: kinds{problem.UnknownStatuses}, wait: waitFails, cause: func(t stage) scene {
		g := t.setupGuest()
		r := g.streaming()
		g.exec(`insert into box (state) values ('Done'); update box set state = 'odd'`)
		return scene{g.bundle, r, g.fixBy(`update box set state = 'Done'`)}
	}},
	{kinds: kinds{problem.Parked}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.reject(1)
		return scene{b, r, func(remedy string) {
			b.fix()
			b.pasteCommand(remedy[strings.Index(remedy, "to retry all"):], "retry")
		}}
	}},
	{kinds: kinds{problem.ParkedWithoutRow}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.exec(`begin; insert into events (aggregate_type, event_type, payload, headers) values ('order', 'rejected', '{}', '{"ce-id": "no"}');
			delete from events where event_type = 'rejected'; commit`)
		return scene{b, r, b.fixBy(`delete from outbox_relay_leftovers`)}
	}},
	{kinds: kinds{problem.ParkedRowsLost}, cause: func(t stage) scene {
		g := t.setupGuest("AFTER_PUBLISH=keep")
		r := g.streaming()
		g.exec(insertRefused)
		g.awaitRows(1, "outbox_relay.outbox_relay_failures")
		g.exec(`delete from box`)
		return scene{g.bundle, r, g.runStatement}
	}},
	{kinds: kinds{problem.TableUnpublished}, wait: waitFails, cause: func(t stage) scene {
		b := t.setupTenant()
		b.env["OUTBOX_TABLE"] = "public.events,tenant_1.events"
		r := b.streaming()
		b.exec(`alter publication outbox_relay drop table tenant_1.events`)
		b.exec(insertTenant)
		return scene{b.bundle, r, func(remedy string) {
			requireWords(t, remedy, "`outbox-relay migrate`")
			requireEnd(t, testenv.StartRelay(t, b.with("POSTGRES_URL="+b.url), "migrate"), 0)
			testenv.Eventually(t, "the row to be published", func() bool { return b.count(`select count(*) from tenant_1.events where status = 'published'`) == 1 })
		}}
	}},
	{kinds: kinds{problem.TableMissing, problem.Parked}, wait: waitRefuses, cause: func(t stage) scene {
		b := t.setupTenant()
		b.env["OUTBOX_TABLE"] = "public.events,tenant_1.events"
		r := b.streaming()
		b.exec(`alter table tenant_1.events rename to renamed`)
		b.reject(1) // the problems of the other table still show
		return scene{b.bundle, r, b.fixBy(`alter table tenant_1.renamed rename to events; delete from events where event_type = 'rejected'`)}
	}},
	{kinds: kinds{problem.TableTakenOut}, wait: waitPasses, cause: func(t stage) scene {
		b := t.setupTenant()
		requireLeaves(t, b.streaming())
		b.exec(insertTenant)
		b.env["OUTBOX_TABLE"] = "public.events"
		return scene{b.bundle, b.streaming(), b.acceptGaps}
	}},
	{kinds: kinds{problem.EventsDeferred}, wait: waitHolds, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.emitMany(1)
		b.exec(`revoke execute on function outbox_relay_emit_deferred from relay`)
		return scene{b, b.streaming(), func(string) { b.grant() }}
	}},
	{kinds: kinds{problem.ReleaseRefused}, cause: func(t stage) scene {
		h := &holdSetup{guest: guest{bundle: t.useMode(setupServed(t.T))}, table: "events", isParked: "status = 'failed'"}
		r := h.streaming()
		h.refuseRelease()
		return scene{h.bundle, r, func(string) { h.exec(`grant execute on function ` + h.listMessageFunctions() + ` to public`) }}
	}},
	{kinds: kinds{problem.SlotAtRisk}, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, map[string]string{"max_slot_wal_keep_size": "0"}))
		r := b.streaming()
		b.holdOpen(`select pg_current_xact_id(), pg_logical_emit_message(true, 'open', '')`) // the slot needs WAL from here on
		b.exec(`select pg_current_xact_id(), pg_switch_wal()`)
		b.insert(1)
		return scene{b, r, func(string) {
			b.exec(`alter system set max_slot_wal_keep_size = '1GB'`)
			b.exec(reloadConfig)
		}}
	}},
	{kinds: kinds{problem.StandbyNames, problem.GuardFailed}, cause: func(t stage) scene {
		b, standby := setupStoppedStandby(t.T)
		t.useMode(b)
		b.must(standby.Restart(t.Context()))
		proxy, through := b.proxyPostgres()
		r := b.streaming(through)
		proxy.Refuse(true)
		b.setStandbyNames("ANY 1 (*)")
		return scene{b, r, func(string) {
			proxy.Refuse(false)
			b.setStandbyNames("ANY 1 (replica)")
		}}
	}},
	{kinds: kinds{problem.ReadOnly}, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		r := b.streaming()
		b.exec(`set default_transaction_read_only = off`)
		b.exec(`alter system set default_transaction_read_only = on`)
		b.exec(reloadConfig)
		return scene{b, r, func(string) {
			b.exec(`alter system reset default_transaction_read_only`)
			b.exec(reloadConfig)
		}}
	}},
	{only: guardsStream, kinds: kinds{problem.ForeignMessages}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		b.requireStatus("published", b.insert(1))
		_, err := b.js.Publish(t.Context(), "events.order.created", nil, jetstream.WithMsgID("stranger"))
		b.must(err)
		b.insert(1)
		return scene{b, r, func(string) { b.insert(100) }}
	}},
	{only: guardsStream, kinds: kinds{problem.OtherPublishers}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
		b.must(err)
		r := b.streaming()
		b.requireStatus("published", b.insert(1))
		_, err = b.js.Publish(t.Context(), "events.audit", nil)
		b.must(err)
		b.insert(1)
		return scene{b, r, b.fixByVariable(r, "STREAM_MODE=any")}
	}},
	{only: hasSeveralStreams, fate: delayed, kinds: kinds{problem.EventWaits}, wait: waitHolds, cause: func(t stage) scene {
		b := setupServed(t.T)
		b.useAnyStream(jetstream.StreamConfig{Retention: jetstream.InterestPolicy})
		r := b.streaming()
		b.insert(1)
		return scene{b, r, func(string) { b.consume(1) }}
	}},
	{only: guardsStream, kinds: kinds{problem.StreamShared}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.createSharedStream(jetstream.LimitsPolicy)
		r := b.streaming()
		return scene{b, r, b.fixByVariable(r, "STREAM_EXCLUSIVE=true")}
	}},
	{kinds: kinds{problem.OtherMarks}, cause: func(t stage) scene {
		g := t.setupGuest()
		r := g.streaming()
		g.exec(`insert into box default values; update box set state = 'Done'`)
		return scene{g.bundle, r, func(remedy string) { requireWords(t, remedy, "stop the poller") }} // it has marked only once
	}},
	{kinds: kinds{problem.MarksRefused}, wait: waitFails, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		fix := b.raiseAt("update on events", "new.payload ? 'n'", "raise_exception")
		b.insert(1)
		return scene{b, r, fix}
	}},
	{kinds: kinds{problem.TableUnavailable, problem.RowsLocked}, wait: waitHolds, cause: func(t stage) scene {
		b := t.setupTenant()
		s := scene{bundle: b.bundle, relay: b.streaming()}
		whileFrozen(s.relay, func() {
			b.exec(insertTenant)
			s.fix = b.holdOpen(`lock table tenant_1.events in exclusive mode`)
		})
		return s
	}},
	{kinds: kinds{problem.RowsDiffer}, cause: func(t stage) scene {
		g := t.setupGuest()
		r := g.streaming()
		g.exec(`insert into box default values; update box set payload = 'filled'`)
		return scene{g.bundle, r, func(remedy string) {
			g.fixByVariable(r, "FOLLOW=rows")(remedy)
			g.expect(0, "ids 1)", "status --json", "HTTP_ADDR=")
			g.runToEnd(0, "replay", "--id", "1", "--yes")
			g.acceptGaps(remedy)
		}}
	}},
	{kinds: kinds{problem.RowsGone}, cause: func(t stage) scene {
		g := t.setupGuest("FOLLOW=rows")
		r := g.streaming()
		g.exec(`insert into box default values; delete from box`)
		return scene{g.bundle, r, g.fixByVariable(r, "FOLLOW=inserts")}
	}},
	{kinds: kinds{problem.RowsUnreadable}, cause: func(t stage) scene {
		g := t.setupGuest("FOLLOW=rows")
		g.exec(`create index on box (id) where state in ('New', 'Again')`)
		r := g.streaming()
		emit := `execute on function pg_logical_emit_message(boolean, text, text` + g.text(`select case when current_setting('server_version_num')::int >= 170000 then ', boolean)' else ')' end`)
		g.exec(`revoke ` + emit + ` from public; insert into box (state) values ('Done'); update box set state = 'New'`)
		g.env = g.with(g.asOwner()) // for the commands
		return scene{g.bundle, r, g.fixBy(`grant ` + emit + ` to public`)}
	}, wait: waitHolds},
	{kinds: kinds{problem.OutboxUnread}, says: "no relay publishes the outbox outbox.events", cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		b.exec(`create schema outbox`)
		b.migrate("TABLE=outbox.events")
		return scene{b, b.streaming(), b.fixBy(`drop schema outbox cascade`)}
	}},
	{kinds: kinds{problem.SweepLate}, cause: func(t stage) scene {
		g := t.setupGuest("FOLLOW=rows")
		g.exec(`insert into box (state) select 'Done' from generate_series(1, 600000)`)
		return scene{g.bundle, g.streaming(), g.fixBy(`truncate box`)}
	}},
	{kinds: kinds{problem.UnindexedID}, cause: func(t stage) scene {
		g := t.setupGuest("COLUMN_ID=id")
		r := g.streaming()
		g.exec(`alter table box drop constraint box_pkey`)
		return scene{g.bundle, r, g.fixBy(`create unique index on box (id)`)}
	}},
	{kinds: kinds{problem.HousekeepingPaused}, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		r := b.streaming("RETENTION=1s")
		b.exec(`revoke delete on events from relay`)
		return scene{b, r, func(string) { b.grant() }}
	}},
	{kinds: kinds{problem.HousekeepingSkipsTable}, cause: func(t stage) scene {
		b := t.setupTenant()
		r := b.streaming("RETENTION=1s")
		b.exec(`revoke delete on tenant_1.events from relay`)
		return scene{b.bundle, r, b.fixBy(`grant delete on tenant_1.events to relay`)}
	}},
	{kinds: kinds{problem.RemovalRefused}, cause: func(t stage) scene {
		b := t.useMode(setupAlone(t.T, nil))
		fix := b.raiseAt("delete on events", "true", "raise_exception")
		b.insert(1)
		return scene{b, b.streaming("RETENTION=1s"), fix}
	}},
	{kinds: kinds{problem.PartitionMissing, problem.ExpiredRowsStay}, says: "no partition for new rows", cause: func(t stage) scene {
		b := t.useMode(setupPartitioned(t.T))
		b.serveMetrics()
		b.exec(`insert into events (aggregate_type, event_type, payload) values ('order', 'created', '{}');
			update events set status = 'published', published_at = now() - interval '2 days'`)
		b.requireNoProblem(problem.PartitionMissing.Name, problem.ExpiredRowsStay.Name)
		b.env["OUTBOX_RETENTION"] = "1d"
		b.grant()
		return scene{b, b.streaming(), func(remedy string) {
			b.runStatement(remedy)
			b.runStatement(b.remedyFor("expired rows"))
			b.runToEnd(0, "wait")
			if rows := b.count(`select count(*) from events`); rows != 1 || len(b.messages()) != 1 {
				t.Errorf("the remedies leave %d rows and %d messages, want only those of the new event", rows, len(b.messages()))
			}
		}}
	}},
	{kinds: kinds{problem.RetryRefused}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming("RETRY_ATTEMPTS=1", "RETRY_BACKOFF=1s")
		fix := b.raiseAt("update on events", "new.status = 'pending'", "raise_exception")
		b.requireStatus("failed", b.reject(1))
		b.fix()
		return scene{b, r, fix}
	}},
	{found: kinds{problem.HTTPUnserved}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		b.env["OUTBOX_ON_FATAL"] = "wait"
		other, err := net.Listen("tcp", b.env["OUTBOX_HTTP_ADDR"])
		b.must(err)
		r := b.streaming()
		r.WaitLog(problem.HTTPUnserved.Message)
		return scene{b, r, func(string) { b.must(other.Close()) }}
	}},
	{kinds: kinds{problem.ConsumerStuck}, cause: func(t stage) scene {
		b := t.useMode(setupServed(t.T))
		r := b.streaming()
		create := func(name, filter string) jetstream.Consumer {
			c, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: name, FilterSubject: filter, MaxAckPending: 1, AckWait: 200 * time.Millisecond})
			b.must(err)
			return c
		}
		email := create("email", "events.order.*")
		create("idle", "events.invoice.*")
		audit, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "audit", AckWait: 200 * time.Millisecond})
		b.must(err)
		ids := b.insert(3)
		failing, err := email.Consume(func(m jetstream.Msg) {
			if m.Headers().Get("ce-id") == ids[0] {
				_ = m.Ack()
			}
		})
		b.must(err)
		t.Cleanup(failing.Stop)
		var isFixed atomic.Bool
		looping, err := audit.Consume(func(m jetstream.Msg) { // it acknowledges all but the first message
			if isFixed.Load() || m.Headers().Get("ce-id") != ids[0] {
				_ = m.Ack()
			}
		})
		b.must(err)
		t.Cleanup(looping.Stop)
		return scene{b, r, func(string) {
			// A message that has just arrived doesn't make a consumer stuck that was idle for long.
			b.exec(`insert into events (aggregate_type, event_type, payload) values ('invoice', 'sent', '{}')`)
			b.runToEnd(0, "wait")
			problems := scene{bundle: b}.statusProblems()
			if len(problems) != 2 || !strings.Contains(problems[0].What, "consumer email is stuck at message 2 (event "+ids[1]+")") ||
				!strings.Contains(problems[1].What, "consumer audit is stuck at message 1 ") {
				t.Errorf("status has %+v", problems)
			}
			stream, err := b.js.Stream(t.Context(), "EVENTS")
			b.must(err)
			config := stream.CachedInfo().Config
			config.MaxAge = 24 * time.Hour
			_, err = b.js.UpdateStream(t.Context(), config)
			b.must(err)
			expiring := scene{bundle: b}.statusProblems()
			if strings.Contains(fmt.Sprint(problems), "expire") || !strings.Contains(fmt.Sprint(expiring), "events expire") {
				t.Errorf("status has %+v without an age limit, and %+v with one", problems, expiring)
			}
			isFixed.Store(true)
			failing.Stop()
			working, err := email.Consume(func(m jetstream.Msg) { _ = m.Ack() })
			b.must(err)
			t.Cleanup(working.Stop)
		}}
	}},
	{kinds: kinds{problem.ConsumerMissing}, cause: causeMissingConsumer},
	{name: "lost end", only: comparesStream, kinds: kinds{problem.StreamGap}, says: "4 to 6, which are now lost or deleted", cause: func(t stage) scene {
		b := setupServed(t.T)
		r := b.streaming()
		b.loseEnd(func() []string { return b.insert(3) }, b.forgetRecent)
		return scene{b, r, func(string) { b.runToEnd(0, "verify", "--repair", "--yes") }}
	}},
	{kinds: kinds{problem.ConsumerAhead}, says: "billing of stream EVENTS skips messages 6 to 10.*from sequence 6", cause: func(t stage) scene {
		c := setupCrashing(t.T, testenv.OldestNATS, "STREAM_MODE="+t.mode)
		r := c.putConsumerAhead()
		if t.mode == "own" {
			c.runToEnd(0, "verify", "--repair", "--yes")
		}
		return scene{c.bundle, r, func(string) { c.recreateBilling(6) }}
	}},
	{only: guardsStream, kinds: kinds{problem.ConsumerUnmatched}, says: "worker gets no new events.*former.>", cause: func(t stage) scene {
		b := setupServed(t.T)
		r := b.streaming()
		b.declareWorker("EVENTS", "former.>")
		return scene{b, r, func(string) { b.declareWorker("EVENTS", "events.>") }}
	}},
}

// setupCluster has a stream of three replicas, each on a server of its own.
func setupCluster(t *testing.T) (*bundle, []*testenv.NATSProcess) {
	b := setupFresh(t)
	b.serveMetrics()
	nodes := testenv.NATSProcesses(t, testenv.NATSBinary(t, ""), 3)
	b.dialProcess(nodes[0])
	b.env["OUTBOX_STREAM_REPLICAS"] = "3"
	return b, nodes
}

// causeMissingConsumer stops the only server of a consumer.
func causeMissingConsumer(t stage) scene {
	b, nodes := setupCluster(t.T)
	if t.mode == "any" {
		requireLeaves(t, b.streaming()) // it creates the stream as soon as the cluster is ready
		delete(b.env, "OUTBOX_STREAM_REPLICAS")
		b.useAnyStream()
	}
	r := b.streaming()
	b.requireStatus("published", b.insert(5))
	var home *testenv.NATSProcess
	testenv.Eventually(t, "a consumer on another server than the relay's", func() bool {
		_ = b.js.DeleteConsumer(t.Context(), "EVENTS", "billing")
		c, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "billing", Replicas: 1})
		for i, node := range nodes[1:] {
			if err == nil && c.CachedInfo().Cluster.Leader == fmt.Sprint("node", i+2) {
				home = node
			}
		}
		return home != nil
	})
	testenv.Eventually(t, "an ephemeral consumer on that server, which isn't to be listed", func() bool {
		c, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{InactiveThreshold: time.Hour})
		return err == nil && c.CachedInfo().Cluster.Leader == fmt.Sprint("node", slices.Index(nodes, home)+1)
	})
	home.Terminate()
	return scene{b, r, func(string) {
		var status struct {
			Consumers struct{ Durable []map[string]any }
		}
		b.runForJSON(0, &status, "status", "--json")
		if listed := status.Consumers.Durable; len(listed) != 1 || listed[0]["name"] != "billing" || listed[0]["pending"] != nil {
			t.Errorf("status lists %v", listed)
		}
		if metrics := b.fetchBody("/metrics"); strings.Contains(metrics, `consumer=""`) {
			t.Error("the metrics have a consumer without a name")
		}
		home.Start()
	}}
}

func causeFullStream(t stage) scene {
	b := t.useMode(setupServed(t.T))
	r := b.streaming()
	b.limitStream(2)
	b.insert(3)
	return scene{b, r, func(remedy string) {
		requireWords(t, remedy, "nats stream edit EVENTS --force --max-msgs=")
		b.limitStream(-1)
	}}
}
