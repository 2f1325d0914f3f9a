# Alerts for outbox-relay: load them by rule_files. What each means and what to do
# is in docs/incidents.md. Where the scrape job has another name, change it in
# OutboxRelayDown and OutboxRelayRestarting; all others go by the metrics.
#
# Critical means that events are late, lost or wrong, or that Postgres is in danger. In doubt, a rule pages.
#
# One outage pages once. The recording rules choose one relay that speaks for each outbox, and mute its peers. The clauses with ALERTS
# keep a rule quiet while another one reports the same relay. Keep all rules in one group, and in this order.
# A failed scrape ends every series of its target, and would start a rule's wait again. So the rules that wait or page read ranges.
groups:
  - name: outbox-relay
    rules:
      # The labels of each relay, which are remembered while its target is down. Relays with the same outbox and server are peers.
      # One without an identity gets its own name as the server, and so has no peers.
      # If a target has its own label "server" or "outbox", Prometheus gives the relay's label the prefix "exported_".
      - record: outbox_relay:last_seen:timestamp_seconds
        expr: |
          label_replace(
            label_replace(timestamp(outbox_relay_identity_info), "server", "$1", "exported_server", "(.+)"),
            "outbox", "$1", "exported_outbox", "(.+)"
          )
          or on (namespace, job, instance) label_join(max without (outbox) (timestamp(outbox_relay_outbox_info)), "server", "/", "namespace", "job", "instance")
          or on (namespace, job, instance) (
            topk by (namespace, job, instance) (1, last_over_time(outbox_relay:last_seen:timestamp_seconds[1h])) and on (namespace, job, instance) up
          )

      # 1 for a relay that stands by. One that is down counts if it was last seen as a spare, or if a peer has taken over since.
      - record: outbox_relay:spare:bool
        expr: |
          max by (namespace, job, instance) (outbox_relay_state{state="standby"})
          or group by (namespace, job, instance) (
            outbox_relay:last_seen:timestamp_seconds and on (namespace, job, instance) up == 0
            and on (outbox, server) (outbox_relay_identity_info and on (namespace, job, instance) outbox_relay_state{state=~"streaming|backfilling"} == 1)
          )
          or (last_over_time(outbox_relay:spare:bool[1h]) and on (namespace, job, instance) up)

      # The speaker of an outbox is its relay with the highest rank:
      #   5 publishes on time, and doesn't keep restarting
      #   4 has a firing alert of an outage
      #   3 has a pending one, and is no spare
      #   2 is among those that OutboxRelayNotStreaming reports
      #   1 is a spare with a pending alert
      # A muted relay has no such alert, so the speaker stays the same during an outage. Without a speaker, nobody is muted.
      - record: outbox_relay:speaker:rank
        expr: |
          topk by (outbox, server) (1,
            0 * outbox_relay:last_seen:timestamp_seconds + on (namespace, job, instance) group_left () (
              5 * group by (namespace, job, instance) (
                outbox_relay_state{state=~"streaming|backfilling"} == 1
                unless on (namespace, job, instance) (outbox_relay_problems{kind="late"} > 0 or changes(process_start_time_seconds[5m]) > 1)
              )
              or 4 * group by (namespace, job, instance) (ALERTS{alertname=~"OutboxRelay(Down|Restarting|Halted|NoProgress|Blocked|Late)", alertstate="firing"})
              or 3 * group by (namespace, job, instance) (ALERTS{alertname=~"OutboxRelay(Down|Restarting|Halted|NoProgress|Blocked|Late)"} unless on (namespace, job, instance) outbox_relay:spare:bool == 1)
              or 2 * group by (namespace, job, instance) (outbox_relay:not_streaming:info and on (namespace, job, slot, stream) ALERTS{alertname="OutboxRelayNotStreaming", alertstate="firing"})
              or group by (namespace, job, instance) (ALERTS{alertname=~"OutboxRelay(Down|Restarting|Halted|NoProgress|Blocked|Late)"})
            )
          )

      # The peers of a speaker are muted. A spare is also muted if only its label "server" differs, as after a restart of Postgres;
      # or if job, slot and stream are the same, and one of the two relays has no identity.
      - record: outbox_relay:muted:info
        expr: |
          group by (namespace, job, instance) (
            (outbox_relay:last_seen:timestamp_seconds and on (outbox, server) outbox_relay:speaker:rank unless outbox_relay:speaker:rank)
            or (
              outbox_relay:last_seen:timestamp_seconds and on (namespace, job, slot, stream, outbox) (outbox_relay:speaker:rank unless on (namespace, job, instance) outbox_relay:spare:bool == 1)
              or outbox_relay:last_seen:timestamp_seconds{outbox=""} and on (namespace, job, slot, stream) (outbox_relay:speaker:rank unless on (namespace, job, instance) outbox_relay:spare:bool == 1)
              or outbox_relay:last_seen:timestamp_seconds and on (namespace, job, slot, stream) (outbox_relay:speaker:rank{outbox=""} unless on (namespace, job, instance) outbox_relay:spare:bool == 1)
            ) and on (namespace, job, instance) outbox_relay:spare:bool == 1
          )

      # The relays that run, don't publish, and aren't muted.
      - record: outbox_relay:not_streaming:info
        expr: |
          group by (namespace, job, instance, slot, stream) (
            last_over_time(outbox_relay_outbox_info[2m])
            and on (namespace, job, instance) sum without (state) (last_over_time(outbox_relay_state{state=~"streaming|backfilling"}[2m])) == 0
            unless on (namespace, job, instance) outbox_relay:muted:info
          )

      # All peers report the same slot, and the speaker may be down. So one of those that can see the slot alerts about its WAL, and
      # stays the chosen one while its alert is pending or firing. Several copies of these rules must make the same choice, so the
      # rank depends on no timestamp.
      - record: outbox_relay:slot_speaker:rank
        expr: |
          topk by (outbox, server) (1,
            (
              1 + 0 * outbox_relay:last_seen:timestamp_seconds and on (namespace, job, instance) ALERTS{alertname=~"OutboxRelay(SafeWalSizeLow|WalRetained|SlotInDanger)"}
              or 0 * outbox_relay:last_seen:timestamp_seconds
            ) and on (namespace, job, instance) last_over_time(outbox_relay_slot_wal_status[2m])
          )

      # The peers that no copy of the rules has chosen. If two copies disagree, both of their relays page.
      - record: outbox_relay:muted_for_slot:info
        expr: |
          group by (namespace, job, instance) (
            outbox_relay:last_seen:timestamp_seconds and on (namespace, job, instance) last_over_time(outbox_relay_slot_wal_status[2m])
            and on (outbox, server) outbox_relay:slot_speaker:rank
            unless on (namespace, job, instance) outbox_relay:slot_speaker:rank
          )

      - alert: OutboxRelayDown
        # The last part finds a job that had a relay within a day, and has none any more.
        expr: |
          up{job=~".*outbox-relay.*"} == 0 unless on (namespace, job, instance) outbox_relay:muted:info
          or absent_over_time(up{job=~".*outbox-relay.*"}[1d])
          or count by (namespace, job) (count_over_time(up{job=~".*outbox-relay.*"}[1d])) unless on (namespace, job) up
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The relay {{ or $labels.instance $labels.job }} can't be scraped
          description: It does not run, or Prometheus does not reach it, and no other relay is known to publish its outbox. While no relay runs, Postgres keeps WAL for the slot.
          runbook_url: docs/incidents.md#outboxrelaydown

      - alert: OutboxRelayRestarting # such a relay can be up, and even streaming, at most scrapes
        expr: |
          (
            changes(process_start_time_seconds[5m]) > 1 and on (job, instance) last_over_time(outbox_relay_outbox_info[5m])
            or changes(up{job=~".*outbox-relay.*"}[5m]) > 2 and avg_over_time(up[5m]) < 0.5
          )
          unless on (job, instance) ALERTS{alertname=~"OutboxRelay(Down|Halted|NoProgress|Blocked)", alertstate="firing"}
          unless on (job, instance) (outbox_relay:not_streaming:info and on (namespace, job, slot, stream) ALERTS{alertname="OutboxRelayNotStreaming", alertstate="firing"})
          unless on (namespace, job, instance) outbox_relay:muted:info
        for: 7m
        labels: {severity: critical}
        annotations:
          summary: The process of relay {{ $labels.instance }} ends again and again
          description: The last line before each start in its log says why.
          runbook_url: docs/incidents.md#outboxrelayrestarting

      - alert: OutboxRelayNotStreaming
        expr: |
          group by (namespace, job, slot, stream) (
            outbox_relay:not_streaming:info
            unless on (job, instance) ALERTS{alertname=~"OutboxRelay(Down|Restarting|Halted|NoProgress|Blocked)", alertstate="firing"}
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No relay publishes from slot {{ $labels.slot }} to stream {{ $labels.stream }}
          description: Relays run, and each of them waits for something. Postgres keeps WAL for the slot.
          runbook_url: docs/incidents.md#outboxrelaynotstreaming

      - alert: OutboxRelayHalted # the range bridges the relay's attempts to resume
        expr: |
          (max_over_time(outbox_relay_trouble{reason=~"halted_.*"}[1m]) == 1 or last_over_time(outbox_relay_trouble{reason=~"halted_.*"}[2m]) == 1)
          unless on (namespace, job, instance) outbox_relay:muted:info
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The relay {{ $labels.instance }} has halted ({{ $labels.reason }})
          description: It stays up and publishes nothing until the cause is fixed. Its /readyz has the cause and the remedy.
          runbook_url: docs/incidents.md#outboxrelayhalted

      - alert: OutboxRelayNoProgress # silent during a lock: OutboxRelayLate fires if that delays events
        expr: |
          min_over_time(outbox_relay_unrecorded_events[5m]) > 0 and increase(outbox_relay_events_recorded_total[5m]) == 0
          unless on (namespace, job, instance) max_over_time(outbox_relay_problems{kind="table_locked"}[2m]) > 0
          unless on (job, instance) ALERTS{alertname=~"OutboxRelay(Halted|Blocked)", alertstate="firing"}
          unless on (job, instance) (outbox_relay:not_streaming:info and on (namespace, job, slot, stream) ALERTS{alertname="OutboxRelayNotStreaming", alertstate="firing"})
          unless on (namespace, job, instance) outbox_relay:muted:info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The relay {{ $labels.instance }} has events and makes no progress
          description: "{{ $value }} events were read, and for 5 minutes no outcome was recorded."
          runbook_url: docs/incidents.md#outboxrelaynoprogress

      - alert: OutboxRelayBlocked # it waits longer than the three rules above, which say more
        expr: |
          max without (kind, effect) (max_over_time(outbox_relay_problems{effect="blocks_all", kind!="no_takeover"}[2m])) > 0
          unless on (job, instance) ALERTS{alertname=~"OutboxRelay(Halted|NoProgress)", alertstate="firing"}
          unless on (job, instance) (outbox_relay:not_streaming:info and on (namespace, job, slot, stream) ALERTS{alertname="OutboxRelayNotStreaming", alertstate="firing"})
          unless on (namespace, job, instance) outbox_relay:muted:info
        for: 7m
        labels: {severity: critical}
        annotations:
          summary: The relay {{ $labels.instance }} can't publish
          description: outbox-relay status has the cause and the remedy.
          runbook_url: docs/incidents.md#outboxrelayblocked

      - alert: OutboxRelayLate # it waits longest, since the rules above name a cause
        expr: |
          max without (kind, effect) (max_over_time(outbox_relay_problems{kind="late"}[2m])) > 0
          unless on (job, instance) ALERTS{alertname=~"OutboxRelay(Restarting|Halted|NoProgress|Blocked)", alertstate="firing"}
          unless on (namespace, job, instance) outbox_relay:muted:info
        for: 8m
        labels: {severity: critical}
        annotations:
          summary: Events of relay {{ $labels.instance }} are more than 30 s late
          description: outbox-relay status has the cause, or says where to look.
          runbook_url: docs/incidents.md#outboxrelaylate

      - alert: OutboxRelayCannotTakeOver
        expr: |
          max without (kind, effect) (
            max_over_time(outbox_relay_problems{kind="no_takeover"}[2m])
            or max_over_time(outbox_relay_problems{effect="blocks_all"}[2m]) and on (namespace, job, instance) outbox_relay:muted:info
          ) > 0
          unless on (job, instance) (last_over_time(outbox_relay_outbox_info[2m]) and on (namespace, job, slot, stream) ALERTS{alertname="OutboxRelayStandbyMissing"})
        for: 7m
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} would be unable to take over
          description: Its /readyz has the cause.
          runbook_url: docs/incidents.md#outboxrelaycannottakeover

      - alert: OutboxRelayEventsMissing # parked, skipped and phantom events have their own rules
        expr: |
          max_over_time(outbox_relay_problems{effect="loses", kind!~"parked|parked_without_row|phantom_events|skipped|skips_unrecorded|unknown_statuses"}[2m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Consumers may lack events of relay {{ $labels.instance }}, or have wrong ones ({{ $labels.kind }})
          description: That lasts until you act. outbox-relay status has the cause and the remedy.
          runbook_url: docs/incidents.md#outboxrelayeventsmissing

      - alert: OutboxRelayEventsDelayed
        expr: |
          max without (kind, effect) (max_over_time(outbox_relay_problems{effect="delays_table", kind!="late"}[2m])) > 0
          unless on (job, instance) ALERTS{alertname=~"OutboxRelay(TablesBlocked|Halted|NoProgress|Blocked)"}
        for: 7m
        labels: {severity: warning}
        annotations:
          summary: Events of a table or subject wait at relay {{ $labels.instance }}
          description: outbox-relay status has the cause and the remedy.
          runbook_url: docs/incidents.md#outboxrelayeventsdelayed

      - alert: OutboxRelayStreamAtRisk
        expr: max_over_time(outbox_relay_problems{kind=~"stream_filling|replica_offline"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A stream of relay {{ $labels.instance }} may soon take no events ({{ $labels.kind }})
          description: It is 80% full, or one of its replicas stays offline. outbox-relay status names it.
          runbook_url: docs/incidents.md#outboxrelaystreamatrisk

      - alert: OutboxRelaySlotLagGrowing
        expr: min_over_time(outbox_relay_slot_lag_seconds[5m]) > 60 and deriv(outbox_relay_slot_lag_bytes[10m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} falls behind
          description: The oldest WAL that it has not done with is {{ $value | humanizeDuration }} old, and the lag grows.
          runbook_url: docs/incidents.md#outboxrelayslotlaggrowing

      - alert: OutboxRelaySafeWalSizeLow
        expr: |
          last_over_time(outbox_relay_slot_safe_wal_bytes[2m])
          / (last_over_time(outbox_relay_slot_safe_wal_bytes[2m]) + last_over_time(outbox_relay_slot_retained_bytes[2m])) < 0.25
          unless on (namespace, job, instance) outbox_relay:muted_for_slot:info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The slot of relay {{ $labels.instance }} may be lost soon
          description: Of the WAL that max_slot_wal_keep_size allows the slot, {{ $value | humanizePercentage }} is left.
          runbook_url: docs/incidents.md#outboxrelaysafewalsizelow

      - alert: OutboxRelayWalRetained # without max_slot_wal_keep_size; adapt the size to your disk
        expr: |
          last_over_time(outbox_relay_slot_retained_bytes[2m]) > 10e9 unless last_over_time(outbox_relay_slot_safe_wal_bytes[2m])
          unless on (namespace, job, instance) outbox_relay:muted_for_slot:info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Postgres retains much WAL for the slot of relay {{ $labels.instance }}
          description: It retains {{ $value | humanize1024 }}B, and no limit keeps it from filling the disk.
          runbook_url: docs/incidents.md#outboxrelaywalretained

      - alert: OutboxRelaySlotInDanger
        expr: |
          last_over_time(outbox_relay_slot_wal_status{status=~"unreserved|lost"}[2m]) == 1
          unless on (namespace, job, instance) outbox_relay:muted_for_slot:info
        labels: {severity: critical}
        annotations:
          summary: The wal_status of the slot of relay {{ $labels.instance }} is {{ $labels.status }}
          description: "unreserved: Postgres removes WAL that the slot needs at its next checkpoint. lost: it has."
          runbook_url: docs/incidents.md#outboxrelayslotindanger

      - alert: OutboxRelayEventsParked # the sum exists before the first event of its type is parked; the second line: as a relay starts
        expr: |
          increase((sum without (aggregate_type) (outbox_relay_events_parked_total))[15m:30s]) > 0
          or (sum without (aggregate_type) (outbox_relay_events_parked_total) > 0 unless sum without (aggregate_type) (last_over_time(outbox_relay_events_parked_total[2m] offset 15m)))
          or max without (kind, effect) (max_over_time(outbox_relay_problems{kind=~"parked|parked_without_row"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} has parked events
          description: They can't be stored as they are, and their aggregates' later events wait behind them. outbox-relay status has the reasons, and counts both.
          runbook_url: docs/incidents.md#outboxrelayeventsparked

      - alert: OutboxRelayResyncsFrequent
        expr: sum without (reason) (increase(outbox_relay_resyncs_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} is interrupted again and again
          description: "{{ $value | humanize }} times in 15 minutes it had to ask the stream what is stored."
          runbook_url: docs/incidents.md#outboxrelayresyncsfrequent

      - alert: OutboxRelaySessionsLost # it counts minutes, since one restart of Postgres fails many attempts
        expr: |
          count_over_time((
            last_over_time(outbox_relay_sessions_lost_total[2m]) > last_over_time(outbox_relay_sessions_lost_total[2m] offset 1m)
          )[15m:1m]) > 5
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} starts again and again
          description: Sessions with Postgres have ended by an error in {{ $value }} of the last 15 minutes.
          runbook_url: docs/incidents.md#outboxrelaysessionslost

      - alert: OutboxRelayCheckpointOld
        expr: |
          time() - last_over_time(outbox_relay_checkpoint_timestamp_seconds[2m]) > 300
          and (last_over_time(outbox_relay_unrecorded_events[2m]) > 0 or last_over_time(outbox_relay_slot_lag_seconds[2m]) > 60)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} does not write its checkpoint
          description: The checkpoint is {{ $value | humanizeDuration }} old, and there is something to record.
          runbook_url: docs/incidents.md#outboxrelaycheckpointold

      - alert: OutboxRelayForeignMessages # the second half: a relay that finds them as it starts
        expr: |
          increase(outbox_relay_foreign_messages_total[1h]) > 0
          or (last_over_time(outbox_relay_foreign_messages_total[2m]) > 0 unless last_over_time(outbox_relay_foreign_messages_total[2m] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: Others publish into the stream of relay {{ $labels.instance }}
          description: Messages that are not the relay's stand among its events.
          runbook_url: docs/incidents.md#outboxrelayforeignmessages

      - alert: OutboxRelayBrokerForgot
        expr: |
          increase(outbox_relay_broker_forgot_total[1h]) > 0
          or (last_over_time(outbox_relay_broker_forgot_total[2m]) > 0 unless last_over_time(outbox_relay_broker_forgot_total[2m] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: NATS lost messages that it had acknowledged to relay {{ $labels.instance }}
          description: The relay went back to an older checkpoint and sent them again.
          runbook_url: docs/incidents.md#outboxrelaybrokerforgot

      - alert: OutboxRelayPhantomEvents # if outbox_relay_problems reports it too, the alert ends when that clears, not after an hour
        expr: |
          (
            increase(outbox_relay_phantom_events_total[1h]) > 0
            or (last_over_time(outbox_relay_phantom_events_total[2m]) > 0 unless last_over_time(outbox_relay_phantom_events_total[2m] offset 1h))
          ) unless on (job, instance) max_over_time(outbox_relay_problems{kind="phantom_events"}[1h2m]) > 0
          or max without (kind, effect) (max_over_time(outbox_relay_problems{kind="phantom_events"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The stream of relay {{ $labels.instance }} has events whose transactions are lost
          description: A failover or a restore lost transactions whose events were published. outbox-relay status has the remedy.
          runbook_url: docs/incidents.md#outboxrelayphantomevents

      - alert: OutboxRelayRestoreUnchecked
        expr: max without (kind, effect) (max_over_time(outbox_relay_problems{kind="restore_unchecked"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} couldn't check whether Postgres has lost published events
          description: After a failover or a restore, consumers may have events that the database lacks. outbox-relay status has the steps.
          runbook_url: docs/incidents.md#outboxrelayrestoreunchecked

      - alert: OutboxRelayRowsLocked # unless most of the waiting rows are refused
        expr: min_over_time(outbox_relay_rows_waiting[30m]) > 0 unless last_over_time(outbox_relay_rows_refused[2m]) >= clamp_max(last_over_time(outbox_relay_rows_waiting[2m]) / 2, 10000)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The application holds rows of relay {{ $labels.instance }} locked
          description: "{{ $value }} rows can't be marked, for an hour: a transaction is open for that long."
          runbook_url: docs/incidents.md#outboxrelayrowslocked

      - alert: OutboxRelayRowsRefused
        expr: last_over_time(outbox_relay_rows_refused[2m]) > 0 and last_over_time(outbox_relay_rows_waiting[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Postgres refuses to change rows of relay {{ $labels.instance }}
          description: "A constraint, trigger or privilege keeps {{ $value }} rows from being marked."
          runbook_url: docs/incidents.md#outboxrelayrowsrefused

      - alert: OutboxRelayEventsSkipped # if outbox_relay_problems reports it too, the alert ends when that clears, not after an hour
        expr: |
          (
            increase(outbox_relay_skipped_total[1h]) > 0
            or (last_over_time(outbox_relay_skipped_total[2m]) > 0 unless last_over_time(outbox_relay_skipped_total[2m] offset 1h))
          ) unless on (job, instance) max_over_time(outbox_relay_problems{kind=~"skipped|skips_unrecorded|unknown_statuses"}[1h2m]) > 0
          or (last_over_time(outbox_relay_skipped_total[2m]) > 0 and on (job, instance) last_over_time(outbox_relay_problems{kind=~"skipped|skips_unrecorded|unknown_statuses"}[2m]) > 0)
          or on (job, instance) max without (kind, effect) (max_over_time(outbox_relay_problems{kind=~"skipped|skips_unrecorded|unknown_statuses"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The relay {{ $labels.instance }} has skipped events{{ with $labels.reason }} ({{ . }}){{ end }}
          description: They are neither published nor parked. outbox-relay status lists them.
          runbook_url: docs/incidents.md#outboxrelayeventsskipped

      - alert: OutboxRelayTablesBlocked
        expr: last_over_time(outbox_relay_tables_blocked[2m]) > 0 unless on (job, instance) last_over_time(outbox_relay_state{state="standby"}[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The relay {{ $labels.instance }} leaves events of some tables unpublished ({{ $labels.reason }})
          description: "{{ $value }} tables are affected. outbox-relay status names them."
          runbook_url: docs/incidents.md#outboxrelaytablesblocked

      - alert: OutboxRelayMatchesStandbyNames
        expr: last_over_time(outbox_relay_synchronous_standby_match[2m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: synchronous_standby_names matches relay {{ $labels.instance }}
          description: List only the real standbys in synchronous_standby_names, by their application_name.
          runbook_url: docs/incidents.md#outboxrelaymatchesstandbynames

      - alert: OutboxRelayConsumerStuck
        expr: |
          max by (namespace, job, stream, consumer) (
            last_over_time(outbox_relay_consumer_pending_messages[2m]) + last_over_time(outbox_relay_consumer_unacknowledged_messages[2m]) > 0
            unless (changes(outbox_relay_consumer_ack_floor_sequence[5m]) > 0 and time() - last_over_time(outbox_relay_consumer_last_activity_timestamp_seconds[2m]) < 600)
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Consumer {{ $labels.consumer }} of stream {{ $labels.stream }} is stuck
          description: "{{ $value }} messages wait, and its acks don't advance."
          runbook_url: docs/incidents.md#outboxrelayconsumerstuck

      - alert: OutboxRelayConsumerBehind # unless it is stuck, or is catching up
        expr: |
          max by (namespace, job, stream, consumer) (
            last_over_time(outbox_relay_consumer_lag_seconds[2m]) > 900 unless delta(outbox_relay_consumer_lag_seconds[15m]) < -90
          ) unless on (namespace, job, stream, consumer) ALERTS{alertname="OutboxRelayConsumerStuck"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Consumer {{ $labels.consumer }} of stream {{ $labels.stream }} doesn't keep up
          description: Its oldest unhandled message is {{ $value | humanizeDuration }} old.
          runbook_url: docs/incidents.md#outboxrelayconsumerbehind

      - alert: OutboxRelayConsumerDeadLetters
        expr: max by (namespace, job, stream, consumer) (last_over_time(outbox_relay_consumer_dead_letters[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Consumer {{ $labels.consumer }} of stream {{ $labels.stream }} has dead letters
          description: "{{ $value }} events have no effect yet, and later events with their keys wait."
          runbook_url: docs/incidents.md#outboxrelayconsumerdeadletters
