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

var boardCases = []boardCase{
	{kinds: kinds{problem.SessionFailed}, found: kinds{problem.NoRelay}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		proxy, through := b.proxyPostgres()
		r := b.streaming(through)
		proxy.Refuse(true)
		proxy.Cut()
		return scene{b, r, func(string) { proxy.Refuse(false) }}
	}},
	{kinds: kinds{problem.SlotAwaitsTransaction, problem.SlowStart}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupAlone(t, nil)
		b.holdOpen(`select pg_current_xact_id()`)
		return scene{b, b.start(), b.runStatement}
	}},
	{kinds: kinds{problem.SlotAwaitsPrepared}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupAlone(t, map[string]string{"max_prepared_transactions": "1"})
		b.exec(`begin; select pg_current_xact_id(); prepare transaction 'it''s open'`)
		return scene{b, b.start(), b.runStatement}
	}},
	{kinds: kinds{problem.Halted}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming("ON_FATAL=wait", "ON_REJECT=halt")
		b.reject(1)
		return scene{b, r, func(string) { b.pasteCommand(b.fetchBody("/readyz"), "park") }}
	}},
	{kinds: kinds{problem.NoTakeover}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		b.streaming("HTTP_ADDR=")
		proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
		proxy.Refuse(true)
		return scene{b, b.start("NATS_URL=nats://" + proxy.Addr()), func(string) { proxy.Refuse(false) }}
	}},
	{found: kinds{problem.StreamRefuses}, kinds: kinds{problem.Interrupted}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		limit := func(messages int64) {
			config := b.stream().CachedInfo().Config
			config.MaxMsgs, config.Discard = messages, jetstream.DiscardNew
			_, err := b.js.UpdateStream(t.Context(), config)
			b.must(err)
		}
		limit(2)
		b.insert(3)
		return scene{b, r, func(string) { limit(-1) }}
	}},
	{kinds: kinds{problem.RecordingRefused}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		fix := b.raiseAt("update on outbox_relay_checkpoints", "true", "disk_full")
		b.insert(1)
		return scene{b, r, fix}
	}},
	{kinds: kinds{problem.SlowRecord, problem.Unrecorded, problem.Stalled}, found: kinds{problem.NotAdvancing}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupAlone(t, nil)
		r := b.streaming()
		fix := b.holdOpen(`select from outbox_relay_checkpoints for update`)
		b.insert(70_000)
		return scene{b, r, fix}
	}},
	{kinds: kinds{problem.EventAwaitsTable, problem.TableFailing}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
		requireLeaves(t, b.streaming())
		b.exec(`alter table tenant_1.events rename column event_type to kind; select tenant_1.outbox_emit('invoice', 'sent', '{}'::text)`)
		b.bundle.insert(1)
		return scene{b.bundle, b.start(), b.fixBy(`alter table tenant_1.events rename column kind to event_type`)}
	}},
	{kinds: kinds{problem.RequestAwaitsLock, problem.NotChecked}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
		b.env["OUTBOX_BACKFILL"] = "false"
		b.exec(insertTenant + `; update tenant_1.events set status = 'failed', failed_at = now()`)
		s := scene{bundle: b.bundle, relay: b.streaming()}
		whileFrozen(s.relay, func() {
			b.exec(`select tenant_1.outbox_retry_all()`)
			s.fix = b.holdOpen(`lock table tenant_1.events`)
		})
		return s
	}},
	{kinds: kinds{problem.Invisible}, wait: waitHolds, cause: func(t *testing.T) scene {
		b, _ := setupStoppedStandby(t)
		r := b.streaming()
		b.runToEnd(0, "wait") // the relay has no commit of its own to make
		b.setStandbyNames("replica")
		b.beginCommit()
		return scene{b, r, func(string) { b.setStandbyNames("") }}
	}},
	{kinds: kinds{problem.StandbySlotBehind}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupFreshOn(t, testenv.OwnPostgresSince(t, 17, nil), testenv.NATSOptions{})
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
	{found: kinds{problem.SlotUnusable}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupAlone(t, map[string]string{"max_slot_wal_keep_size": "0"})
		requireLeaves(t, b.streaming())
		b.awaitFreeSlot()
		b.exec(`select pg_current_xact_id(), pg_switch_wal()`)
		b.exec(`checkpoint`)
		return scene{b, nil, func(string) { b.streaming() }}
	}},
	{kinds: kinds{problem.StreamGap}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		return scene{b, b.loseStreamAndAdopt(), func(string) { b.runToEnd(0, "verify", "--repair", "--yes") }}
	}},
	{found: kinds{problem.StreamMismatch}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.requireStatus("published", b.insert(3))
		requireLeaves(t, r)
		config := b.stream().CachedInfo().Config
		b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
		_, err := b.js.CreateStream(t.Context(), config)
		b.must(err)
		return scene{bundle: b}
	}},
	{kinds: kinds{problem.RowsPassed}, wait: waitFails, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		ids := b.insert(2)
		b.requireStatus("published", ids)
		b.exec(`update events set status = 'pending' where id = any ($1)`, ids)
		return scene{b, r, func(remedy string) {
			b.env["OUTBOX_NATS_USER"], b.env["OUTBOX_NATS_PASSWORD"] = "", ""
			b.pasteCommand(remedy, "replay")
			if n := len(b.messages()); n != 4 {
				t.Errorf("the stream has %d messages after the remedy, want 4", n)
			}
		}}
	}},
	{kinds: kinds{problem.Skipped}, wait: waitFails, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.exec(forgeEvent)
		return scene{b, r, b.runStatement}
	}},
	{kinds: kinds{problem.SkipsUnrecorded}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.exec(`drop table outbox_relay_skipped; ` + forgeEvent)
		return scene{b, r, func(remedy string) { b.runToEnd(0, strings.Fields(remedy)[1:]...) }}
	}},
	{kinds: kinds{problem.UnknownStatuses}, wait: waitFails, cause: func(t *testing.T) scene {
		g := setupServedGuest(t)
		r := g.streaming()
		g.exec(`insert into box (state) values ('Done'); update box set state = 'odd'`)
		return scene{g.bundle, r, g.fixBy(`update box set state = 'Done'`)}
	}},
	{kinds: kinds{problem.Parked}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.reject(1)
		return scene{b, r, func(remedy string) {
			b.fix()
			b.pasteCommand(remedy[strings.Index(remedy, " or "):], "retry")
		}}
	}},
	{kinds: kinds{problem.ParkedWithoutRow}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.exec(`begin; insert into events (aggregate_type, event_type, payload, headers) values ('order', 'rejected', '{}', '{"ce-id": "no"}');
			delete from events where event_type = 'rejected'; commit`)
		return scene{b, r, b.fixBy(`delete from outbox_relay_leftovers`)}
	}},
	{kinds: kinds{problem.ParkedRowsLost}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t, "AFTER_PUBLISH=keep")
		r := g.streaming()
		g.exec(insertRefused)
		g.awaitRows(1, "outbox_relay.outbox_relay_failures")
		g.exec(`delete from box`)
		return scene{g.bundle, r, g.runStatement}
	}},
	{kinds: kinds{problem.TableUnpublished}, wait: waitFails, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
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
	{kinds: kinds{problem.TableMissing, problem.Parked}, wait: waitRefuses, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
		b.env["OUTBOX_TABLE"] = "public.events,tenant_1.events"
		r := b.streaming()
		b.exec(`alter table tenant_1.events rename to renamed`)
		b.reject(1) // the problems of the other table still show
		return scene{b.bundle, r, b.fixBy(`alter table tenant_1.renamed rename to events; delete from events where event_type = 'rejected'`)}
	}},
	{kinds: kinds{problem.EventsDeferred}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		b.emitMany(1)
		b.exec(`revoke execute on function outbox_relay_emit_deferred from relay`)
		return scene{b, b.streaming(), func(string) { b.grant() }}
	}},
	{kinds: kinds{problem.SlotAtRisk}, cause: func(t *testing.T) scene {
		b := setupAlone(t, map[string]string{"max_slot_wal_keep_size": "0"})
		r := b.streaming()
		b.holdOpen(`select pg_current_xact_id(), pg_logical_emit_message(true, 'open', '')`) // the slot needs WAL from here on
		b.exec(`select pg_current_xact_id(), pg_switch_wal()`)
		b.insert(1)
		return scene{b, r, func(string) {
			b.exec(`alter system set max_slot_wal_keep_size = '1GB'`)
			b.exec(reloadConfig)
		}}
	}},
	{kinds: kinds{problem.StandbyNames, problem.GuardFailed}, cause: func(t *testing.T) scene {
		b, standby := setupStoppedStandby(t)
		b.must(standby.Restart(t.Context()))
		proxy, through := b.proxyPostgres()
		r := b.streaming(through)
		proxy.Refuse(true)
		b.setStandbyNames("ANY 1 (*)")
		return scene{bundle: b, relay: r}
	}},
	{kinds: kinds{problem.ReadOnly}, cause: func(t *testing.T) scene {
		b := setupAlone(t, nil)
		r := b.streaming()
		b.exec(`set default_transaction_read_only = off`)
		b.exec(`alter system set default_transaction_read_only = on`)
		b.exec(reloadConfig)
		return scene{b, r, func(string) {
			b.exec(`alter system reset default_transaction_read_only`)
			b.exec(reloadConfig)
		}}
	}},
	{kinds: kinds{problem.ForeignMessages}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		b.requireStatus("published", b.insert(1))
		_, err := b.js.Publish(t.Context(), "events.order.created", nil, jetstream.WithMsgID("stranger"))
		b.must(err)
		b.insert(1)
		return scene{b, r, func(string) { b.insert(100) }}
	}},
	{kinds: kinds{problem.OtherPublishers}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
		b.must(err)
		r := b.streaming()
		b.requireStatus("published", b.insert(1))
		_, err = b.js.Publish(t.Context(), "events.audit", nil)
		b.must(err)
		b.insert(1)
		return scene{bundle: b, relay: r}
	}},
	{kinds: kinds{problem.EventWaits}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServed(t)
		b.useAnyStream(jetstream.StreamConfig{Retention: jetstream.InterestPolicy})
		r := b.streaming()
		b.insert(1)
		return scene{b, r, func(string) { b.consume(1) }}
	}},
	{kinds: kinds{problem.StreamShared}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		b.createSharedStream(jetstream.LimitsPolicy)
		r := b.streaming()
		return scene{b, r, func(remedy string) {
			requireLeaves(t, r)
			name, value, _ := strings.Cut(remedy[strings.LastIndex(remedy, "OUTBOX_"):], "=")
			b.env[name] = value
			b.streaming()
		}}
	}},
	{kinds: kinds{problem.OtherMarks}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t)
		r := g.streaming()
		g.exec(`insert into box default values; update box set state = 'Done'`)
		return scene{bundle: g.bundle, relay: r}
	}},
	{kinds: kinds{problem.MarksRefused}, wait: waitFails, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming()
		fix := b.raiseAt("update on events", "true", "raise_exception")
		b.insert(1)
		return scene{b, r, fix}
	}},
	{kinds: kinds{problem.TableUnavailable, problem.RowsLocked}, wait: waitHolds, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
		s := scene{bundle: b.bundle, relay: b.streaming()}
		whileFrozen(s.relay, func() {
			b.exec(insertTenant)
			s.fix = b.holdOpen(`lock table tenant_1.events in exclusive mode`)
		})
		return s
	}},
	{kinds: kinds{problem.RowsDiffer}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t)
		r := g.streaming()
		g.exec(`insert into box default values; update box set payload = 'filled'`)
		return scene{g.bundle, r, nil}
	}},
	{kinds: kinds{problem.RowsGone}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t, "FOLLOW=rows")
		r := g.streaming()
		g.exec(`insert into box default values; delete from box`)
		return scene{g.bundle, r, nil}
	}},
	{kinds: kinds{problem.RowsUnreadable}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t, "FOLLOW=rows")
		g.exec(`create index on box (id) where state in ('New', 'Again')`)
		r := g.streaming()
		emit := `execute on function pg_logical_emit_message(boolean, text, text` + g.text(`select case when current_setting('server_version_num')::int >= 170000 then ', boolean)' else ')' end`)
		g.exec(`revoke ` + emit + ` from public; insert into box (state) values ('Done'); update box set state = 'New'`)
		g.env = g.with(g.asOwner()) // for the commands
		return scene{g.bundle, r, g.fixBy(`grant ` + emit + ` to public`)}
	}, wait: waitHolds},
	{kinds: kinds{problem.SweepLate}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t, "FOLLOW=rows")
		g.exec(`insert into box (state) select 'Done' from generate_series(1, 600000)`)
		return scene{g.bundle, g.streaming(), g.fixBy(`truncate box`)}
	}},
	{kinds: kinds{problem.UnindexedID}, cause: func(t *testing.T) scene {
		g := setupServedGuest(t, "COLUMN_ID=id")
		r := g.streaming()
		g.exec(`alter table box drop constraint box_pkey`)
		return scene{g.bundle, r, g.fixBy(`create unique index on box (id)`)}
	}},
	{kinds: kinds{problem.HousekeepingPaused}, cause: func(t *testing.T) scene {
		b := setupAlone(t, nil)
		r := b.streaming("RETENTION=1s")
		b.exec(`revoke delete on events from relay`)
		return scene{b, r, func(string) { b.grant() }}
	}},
	{kinds: kinds{problem.HousekeepingSkipsTable}, cause: func(t *testing.T) scene {
		b := setupServedTenant(t)
		r := b.streaming("RETENTION=1s")
		b.exec(`revoke delete on tenant_1.events from relay`)
		return scene{bundle: b.bundle, relay: r}
	}},
	{kinds: kinds{problem.RemovalRefused}, cause: func(t *testing.T) scene {
		b := setupAlone(t, nil)
		b.raiseAt("delete on events", "true", "raise_exception")
		b.insert(1)
		return scene{bundle: b, relay: b.streaming("RETENTION=1s")}
	}},
	{kinds: kinds{problem.RetryRefused}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		r := b.streaming("RETRY_ATTEMPTS=1", "RETRY_BACKOFF=1s")
		b.raiseAt("update on events", "new.status = 'pending'", "raise_exception")
		b.requireStatus("failed", b.reject(1))
		b.fix()
		return scene{bundle: b, relay: r}
	}},
	{found: kinds{problem.HTTPUnserved}, cause: func(t *testing.T) scene {
		b := setupServed(t)
		b.env["OUTBOX_ON_FATAL"] = "wait"
		other, err := net.Listen("tcp", b.env["OUTBOX_HTTP_ADDR"])
		b.must(err)
		r := b.streaming()
		r.WaitLog(problem.HTTPUnserved.Message)
		return scene{b, r, func(string) { b.must(other.Close()) }}
	}},
	{kinds: kinds{problem.ConsumerStuck}, cause: func(t *testing.T) scene {
		b := setupServed(t)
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
			if m.Headers().Get("Nats-Msg-Id") == ids[0] {
				_ = m.Ack()
			}
		})
		b.must(err)
		t.Cleanup(failing.Stop)
		var isFixed atomic.Bool
		looping, err := audit.Consume(func(m jetstream.Msg) { // it acknowledges all but the first message
			if isFixed.Load() || m.Headers().Get("Nats-Msg-Id") != ids[0] {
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
			isFixed.Store(true)
			failing.Stop()
			working, err := email.Consume(func(m jetstream.Msg) { _ = m.Ack() })
			b.must(err)
			t.Cleanup(working.Stop)
		}}
	}},
	{kinds: kinds{problem.ConsumerMissing}, cause: causeMissingConsumer},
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
func causeMissingConsumer(t *testing.T) scene {
	b, nodes := setupCluster(t)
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
