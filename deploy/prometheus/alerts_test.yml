# promtool test rules alerts_test.yml: which alerts fire when.
rule_files: [alerts.yml, standby.yml]
evaluation_interval: 30s
tests:
  - name: a target that is gone
    interval: 30s
    input_series:
      - {series: 'up{job="other", instance="c"}', values: '1x200'}
    promql_expr_test:
      - eval_time: 1m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 3m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayDown"}', value: 1}

  - name: a sidecar has halted, tries again, and resumes
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:9480"}', values: '1x30'}
      - {series: 'outbox_relay_trouble{job="outbox-relay", instance="a:9480", reason="halted_stream"}', values: '1 1 1 0 1x6 0x20'}
    promql_expr_test:
      - eval_time: 3m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayHalted"}', value: 1}
      - eval_time: 8m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: one of several relays is gone with its target
    interval: 30s
    input_series:
      - {series: 'up{job="shop-outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'up{job="billing-outbox-relay", instance="b:8080"}', values: '1x20 _x180'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: ALERTS{alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="OutboxRelayDown", alertstate="firing", job="billing-outbox-relay", severity="critical"}', value: 1}

  - name: in another namespace, a relay with the same names works
    interval: 30s
    input_series:
      - {series: 'up{namespace="staging", job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{namespace="staging", job="outbox-relay", instance="a:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{namespace="staging", job="outbox-relay", instance="a:8080", state="streaming"}', values: '1x200'}
      - {series: 'up{namespace="production", job="outbox-relay", instance="b:8080"}', values: '1x40 _x160'}
      - {series: 'outbox_relay_outbox_info{namespace="production", job="outbox-relay", instance="b:8080", slot="outbox_relay", table="public.events"}', values: '1x40 _x160'}
      - {series: 'outbox_relay_state{namespace="production", job="outbox-relay", instance="b:8080", state="streaming"}', values: '0x40 _x160'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname, namespace) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayNotStreaming", namespace="production"}', value: 1}
      - eval_time: 30m
        expr: sum by (alertname, namespace) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayDown", namespace="production"}', value: 1}

  - name: a relay that can't be scraped
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x10 0x100'}
    promql_expr_test:
      - eval_time: 5m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 8m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayDown"}', value: 1}

  - name: all is well
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="streaming"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="standby"}', values: '0x200'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a:8080"}', values: '100x200'}
      - {series: 'outbox_relay_events_recorded_total{job="outbox-relay", instance="a:8080"}', values: '0+1000x200'}
      - {series: 'outbox_relay_slot_lag_seconds{job="outbox-relay", instance="a:8080"}', values: '2x200'}
      - {series: 'outbox_relay_slot_lag_bytes{job="outbox-relay", instance="a:8080"}', values: '0+1000x200'}
      - {series: 'outbox_relay_slot_safe_wal_bytes{job="outbox-relay", instance="a:8080"}', values: '900x200'}
      - {series: 'outbox_relay_slot_retained_bytes{job="outbox-relay", instance="a:8080"}', values: '100x200'}
      - {series: 'outbox_relay_slot_wal_status{job="outbox-relay", instance="a:8080", status="reserved"}', values: '1x200'}
      - {series: 'outbox_relay_slot_wal_status{job="outbox-relay", instance="a:8080", status="lost"}', values: '0x200'}
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a:8080", aggregate_type="order"}', values: '7x200'}
      - {series: 'outbox_relay_resyncs_total{job="outbox-relay", instance="a:8080", reason="disconnected"}', values: '3x200'}
      - {series: 'outbox_relay_checkpoint_timestamp_seconds{job="outbox-relay", instance="a:8080"}', values: '0+30x200'}
      - {series: 'outbox_relay_sessions_lost_total{job="outbox-relay", instance="a:8080"}', values: '9x200'}
      - {series: 'outbox_relay_foreign_messages_total{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_broker_forgot_total{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_phantom_events_total{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_rows_waiting{job="outbox-relay", instance="a:8080"}', values: '1 0x200'}
    promql_expr_test:
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayStandbyMissing"}', value: 1}

  - name: an idle relay writes no checkpoint
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_checkpoint_timestamp_seconds{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_slot_lag_seconds{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_events_recorded_total{job="outbox-relay", instance="a:8080"}', values: '5x200'}
    promql_expr_test:
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: the one that streams dies, and the standby takes over
    interval: 30s
    input_series:
      - {series: 'outbox_relay_identity_info{job="outbox-relay", instance="a:8080", slot="outbox_relay", outbox="o", server="s"}', values: '1x200'}
      - {series: 'outbox_relay_identity_info{job="outbox-relay", instance="b:8080", slot="outbox_relay", outbox="o", server="s"}', values: '1x200'}
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'up{job="outbox-relay", instance="b:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="b:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="streaming"}', values: '1x20 0x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="b:8080", state="streaming"}', values: '0x20 1x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="standby"}', values: '0x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="b:8080", state="standby"}', values: '1x20 0x100'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 14m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 16m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayStandbyMissing"}', value: 1}

  - name: each relay waits
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'up{job="outbox-relay", instance="b:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="b:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="streaming"}', values: '1x20 0x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="b:8080", state="streaming"}', values: '0x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="standby"}', values: '0x100'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="b:8080", state="standby"}', values: '1x100'}
    promql_expr_test:
      - eval_time: 14m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 16m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayNotStreaming"}', value: 1}

  - name: a backfill is no standstill
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a:8080", slot="outbox_relay", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="streaming"}', values: '0x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a:8080", state="backfilling"}', values: '1x200'}
    promql_expr_test:
      - eval_time: 60m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: nothing is recorded
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a:8080"}', values: '5x200'}
      - {series: 'outbox_relay_events_recorded_total{job="outbox-relay", instance="a:8080"}', values: '0+10x20 200x100'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayNoProgress"}', value: 1}

  - name: the lag grows
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_lag_seconds{job="outbox-relay", instance="a:8080"}', values: '0x20 30+30x100'}
      - {series: 'outbox_relay_slot_lag_bytes{job="outbox-relay", instance="a:8080"}', values: '0x20 0+1000000x100'}
    promql_expr_test:
      - eval_time: 12m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 25m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelaySlotLagGrowing"}', value: 1}

  - name: the lag is large, and shrinks
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_lag_seconds{job="outbox-relay", instance="a:8080"}', values: '3000-10x100'}
      - {series: 'outbox_relay_slot_lag_bytes{job="outbox-relay", instance="a:8080"}', values: '100000000-1000000x100'}
    promql_expr_test:
      - eval_time: 25m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: the slot nears its limit
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_safe_wal_bytes{job="outbox-relay", instance="a:8080"}', values: '1000-10x100'}
      - {series: 'outbox_relay_slot_retained_bytes{job="outbox-relay", instance="a:8080"}', values: '0+10x100'}
    promql_expr_test:
      - eval_time: 30m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 40m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelaySafeWalSizeLow"}', value: 1}

  - name: the slot is unreserved
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_wal_status{job="outbox-relay", instance="a:8080", status="unreserved"}', values: '0x10 1x10'}
      - {series: 'outbox_relay_slot_wal_status{job="outbox-relay", instance="a:8080", status="lost"}', values: '0x10 0x10'}
    promql_expr_test:
      - eval_time: 4m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 7m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelaySlotInDanger"}', value: 1}

  - name: WAL is retained, without a limit on relay a and with one on relay b
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_retained_bytes{job="outbox-relay", instance="a:8080"}', values: '1e9x10 11e9x100'}
      - {series: 'outbox_relay_slot_retained_bytes{job="outbox-relay", instance="b:8080"}', values: '11e9x200'}
      - {series: 'outbox_relay_slot_safe_wal_bytes{job="outbox-relay", instance="b:8080"}', values: '90e9x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 12m
        expr: sum by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayWalRetained", instance="a:8080"}', value: 1}

  - name: the slot is lost
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_slot_wal_status{job="outbox-relay", instance="a:8080", status="lost"}', values: '0x10 1x10'}
    promql_expr_test:
      - eval_time: 4m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 7m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelaySlotInDanger"}', value: 1}

  - name: the first event of its type is parked
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a:8080", aggregate_type="other"}', values: '0x200'}
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a:8080", aggregate_type="order"}', values: '_x20 1x100'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayEventsParked"}', value: 1}
      - eval_time: 40m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a link that breaks each minute
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_resyncs_total{job="outbox-relay", instance="a:8080", reason="disconnected"}', values: '0x20 0+0.5x100'}
      - {series: 'outbox_relay_resyncs_total{job="outbox-relay", instance="a:8080", reason="refused"}', values: '0x200'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 25m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayResyncsFrequent"}', value: 1}

  - name: sessions that end each minute
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_sessions_lost_total{job="outbox-relay", instance="a:8080"}', values: '0x20 0+0.5x100'}
    promql_expr_test:
      - eval_time: 10m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 25m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelaySessionsLost"}', value: 1}

  - name: a checkpoint that is not written while events wait
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_checkpoint_timestamp_seconds{job="outbox-relay", instance="a:8080"}', values: '0+30x20 600x100'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a:8080"}', values: '5x200'}
    promql_expr_test:
      - eval_time: 14m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayCheckpointOld"}', value: 1}

  - name: a checkpoint that is not written while the slot lags
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_checkpoint_timestamp_seconds{job="outbox-relay", instance="a:8080"}', values: '0+30x20 600x100'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a:8080"}', values: '0x200'}
      - {series: 'outbox_relay_slot_lag_seconds{job="outbox-relay", instance="a:8080"}', values: '100x200'}
    promql_expr_test:
      - eval_time: 14m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayCheckpointOld"}', value: 1}

  - name: foreign_messages while it runs
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_foreign_messages_total{job="outbox-relay", instance="a:8080"}', values: '0x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayForeignMessages"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: foreign_messages as it starts
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_foreign_messages_total{job="outbox-relay", instance="a:8080"}', values: '_x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 11m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayForeignMessages"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: broker_forgot while it runs
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_broker_forgot_total{job="outbox-relay", instance="a:8080"}', values: '0x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayBrokerForgot"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: broker_forgot as it starts
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_broker_forgot_total{job="outbox-relay", instance="a:8080"}', values: '_x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 11m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayBrokerForgot"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: phantom_events while it runs
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_phantom_events_total{job="outbox-relay", instance="a:8080"}', values: '0x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayPhantomEvents"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: phantom_events as it starts
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_phantom_events_total{job="outbox-relay", instance="a:8080"}', values: '_x20 2x200'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 11m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayPhantomEvents"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a restore is unchecked until an operator accepts that
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a:8080", kind="restore_unchecked", effect="notice"}', values: '0x20 1x140 0x40'}
    promql_expr_test:
      - eval_time: 9m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 75m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayRestoreUnchecked"}', value: 1}
      - eval_time: 90m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: rows are locked for long
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_rows_waiting{job="outbox-relay", instance="a:8080"}', values: '0x10 3x200'}
    promql_expr_test:
      - eval_time: 40m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 80m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayRowsLocked"}', value: 1}

  - name: refused rows are not called locked, and events that are left behind are reported
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_rows_waiting{job="outbox-relay", instance="a:8080"}', values: '0x10 3x200'}
      - {series: 'outbox_relay_rows_refused{job="outbox-relay", instance="a:8080"}', values: '0x10 3x200'}
      - {series: 'outbox_relay_skipped_total{job="outbox-relay", instance="a:8080", reason="status"}', values: '0x100 20x100'}
      - {series: 'outbox_relay_tables_blocked{job="outbox-relay", instance="a:8080", reason="deferred"}', values: '0x100 1x100'}
    promql_expr_test:
      - eval_time: 80m
        expr: sum by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayRowsRefused"}', value: 1}
          - {labels: '{alertname="OutboxRelayEventsSkipped"}', value: 1}
          - {labels: '{alertname="OutboxRelayTablesBlocked"}', value: 1}

  # A pod that starts after an outage reads the backlog within a second and parks an event before it is scraped first: its
  # counter begins with 1. (foreign_messages, broker_forgot and phantom_events have a second half for that.)
  - name: an event is parked as the relay starts
    interval: 30s
    input_series:
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a:8080", aggregate_type="other"}', values: '_x20 0x100'}
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a:8080", aggregate_type="order"}', values: '_x20 1x100'}
    promql_expr_test:
      - eval_time: 12m
        expr: ALERTS{alertname="OutboxRelayEventsParked", alertstate="firing"}
        exp_samples:
          - {labels: 'ALERTS{alertname="OutboxRelayEventsParked", alertstate="firing", job="outbox-relay", instance="a:8080", severity="warning"}', value: 1}

  # docs/streams.md: "If each service has its own cluster, you can keep the default slot name." One scrape job has both.
  - name: one of two services with the default slot name does not stream
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="orders:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="orders:8080", slot="outbox_relay", stream="ORDERS", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="orders:8080", state="streaming"}', values: '1x200'}
      - {series: 'up{job="outbox-relay", instance="billing:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="billing:8080", slot="outbox_relay", stream="BILLING", table="public.events"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="billing:8080", state="streaming"}', values: '0x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="billing:8080", state="starting"}', values: '1x200'}
    promql_expr_test:
      - eval_time: 60m
        expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayNotStreaming"}', value: 1}

  - name: synchronous_standby_names matches the relay
    interval: 30s
    input_series:
      - {series: 'outbox_relay_synchronous_standby_match{job="outbox-relay", instance="a:8080"}', values: '0x10 1x30'}
      - {series: 'outbox_relay_synchronous_standby_match{job="outbox-relay", instance="b:8080"}', values: '0x40'}
    promql_expr_test:
      - eval_time: 12m
        expr: count by (alertname) (ALERTS{alertname="OutboxRelayMatchesStandbyNames", alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="OutboxRelayMatchesStandbyNames"}', value: 1}

  - name: a consumer that fails or has stopped is stuck, and a busy or idle one is not
    interval: 1m
    input_series:
      - {series: 'outbox_relay_consumer_pending_messages{consumer="failing"}', values: '0x30'}
      - {series: 'outbox_relay_consumer_unacknowledged_messages{consumer="failing"}', values: '1x30'}
      - {series: 'outbox_relay_consumer_ack_floor_sequence{consumer="failing"}', values: '7x30'}
      - {series: 'outbox_relay_consumer_last_activity_timestamp_seconds{consumer="failing"}', values: '0+60x30'}
      - {series: 'outbox_relay_consumer_pending_messages{consumer="expiring"}', values: '9x30'}
      - {series: 'outbox_relay_consumer_unacknowledged_messages{consumer="expiring"}', values: '0x30'}
      - {series: 'outbox_relay_consumer_ack_floor_sequence{consumer="expiring"}', values: '0+9x30'}
      - {series: 'outbox_relay_consumer_last_activity_timestamp_seconds{consumer="expiring"}', values: '0x30'}
      - {series: 'outbox_relay_consumer_pending_messages{consumer="busy"}', values: '9x30'}
      - {series: 'outbox_relay_consumer_unacknowledged_messages{consumer="busy"}', values: '1x30'}
      - {series: 'outbox_relay_consumer_ack_floor_sequence{consumer="busy"}', values: '0+9x30'}
      - {series: 'outbox_relay_consumer_last_activity_timestamp_seconds{consumer="busy"}', values: '0+60x30'}
      - {series: 'outbox_relay_consumer_pending_messages{consumer="idle"}', values: '0x30'}
      - {series: 'outbox_relay_consumer_unacknowledged_messages{consumer="idle"}', values: '0x30'}
      - {series: 'outbox_relay_consumer_ack_floor_sequence{consumer="idle"}', values: '7x30'}
      - {series: 'outbox_relay_consumer_last_activity_timestamp_seconds{consumer="idle"}', values: '0x30'}
    promql_expr_test:
      - eval_time: 29m
        expr: count by (consumer) (ALERTS{alertname="OutboxRelayConsumerStuck", alertstate="firing"})
        exp_samples:
          - {labels: '{consumer="failing"}', value: 1}
          - {labels: '{consumer="expiring"}', value: 1}

  - name: a full stream pages once
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="interrupted", effect="blocks_all"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="event_waits", effect="delays_table"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a"}', values: '0x20 3x180'}
      - {series: 'outbox_relay_events_recorded_total{job="outbox-relay", instance="a"}', values: '5x200'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayNoProgress"}', value: 1}

  - name: an outage that begins before the next event pages once
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="interrupted", effect="blocks_all"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_unrecorded_events{job="outbox-relay", instance="a"}', values: '0x60 3x140'}
      - {series: 'outbox_relay_events_recorded_total{job="outbox-relay", instance="a"}', values: '5x200'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayBlocked"}', value: 1}

  - name: a halt pages once
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="halted", effect="blocks_all"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a", slot="s", stream="E"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a", state="streaming"}', values: '1x20 0x180'}
      - {series: 'outbox_relay_trouble{job="outbox-relay", instance="a", reason="halted_stream"}', values: '0x20 1x180'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayHalted"}', value: 1}

  - name: a failing session pages once
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="session_failed", effect="blocks_all"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a", slot="s", stream="E"}', values: '1x200'}
      - {series: 'outbox_relay_state{job="outbox-relay", instance="a", state="streaming"}', values: '1x20 0x180'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayNotStreaming"}', value: 1}

  - name: a skipped row and a parked one each alert once
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="skipped", effect="loses"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="unknown_statuses", effect="loses"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_skipped_total{job="outbox-relay", instance="a", reason="status"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="parked", effect="loses"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_events_parked_total{job="outbox-relay", instance="a", aggregate_type="o"}', values: '0x20 1x180'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayEventsSkipped"}', value: 1}
          - {labels: '{alertname="OutboxRelayEventsParked"}', value: 1}

  - name: unrelated problems each alert
    interval: 1m
    input_series:
      - {series: 'up{job="outbox-relay", instance="a"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="rows_passed", effect="loses"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="event_waits", effect="delays_table"}', values: '0x20 1x180'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a", kind="no_takeover", effect="blocks_all"}', values: '0x20 1x180'}
    promql_expr_test:
      - eval_time: 2h
        expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayEventsMissing"}', value: 1}
          - {labels: '{alertname="OutboxRelayEventsDelayed"}', value: 1}
          - {labels: '{alertname="OutboxRelayCannotTakeOver"}', value: 1}

  - name: one restart of Postgres fails many attempts
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_sessions_lost_total{job="outbox-relay", instance="a:8080"}', values: '0x20 30 70 90x100'}
    promql_expr_test:
      - eval_time: 30m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[30m]))
        exp_samples: []

  - name: the process restarts three times, and later again and again
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_outbox_info{job="outbox-relay", instance="a:8080", slot="outbox_relay"}', values: '1x200'}
      - {series: 'process_start_time_seconds{job="outbox-relay", instance="a:8080"}', values: '0x10 300 330 360x47 1800+30x60'}
    promql_expr_test:
      - eval_time: 29m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[29m]))
        exp_samples: []
      - eval_time: 45m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[45m]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayRestarting"}', value: 1}

  - name: events are late for three minutes, and later for good
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a:8080", kind="late", effect="delays_table"}', values: '1x6 0x33 1x60'}
    promql_expr_test:
      - eval_time: 19m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[19m]))
        exp_samples: []
      - eval_time: 30m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[30m]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayLate"}', value: 1}

  - name: late events with a known cause page once
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a:8080", kind="late", effect="delays_table"}', values: '0 1x60'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a:8080", kind="interrupted", effect="blocks_all"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 20m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[20m]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayBlocked"}', value: 1}

  - name: a stream fills up
    interval: 30s
    input_series:
      - {series: 'up{job="outbox-relay", instance="a:8080"}', values: '1x200'}
      - {series: 'outbox_relay_problems{job="outbox-relay", instance="a:8080", kind="stream_filling", effect="notice"}', values: '1x60'}
    promql_expr_test:
      - eval_time: 6m
        expr: max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[6m]))
        exp_samples:
          - {labels: '{alertname="OutboxRelayStreamAtRisk"}', value: 1}

  - name: a consumer that falls or stays behind is reported, and one that catches up or is stuck is not
    interval: 1m
    input_series:
      - {series: 'outbox_relay_consumer_lag_seconds{consumer="slow"}', values: '0+20x90'}
      - {series: 'outbox_relay_consumer_lag_seconds{consumer="level"}', values: '5000x90'}
      - {series: 'outbox_relay_consumer_lag_seconds{consumer="rebuilding"}', values: '90000-600x90'}
      - {series: 'outbox_relay_consumer_lag_seconds{consumer="busy"}', values: '30x90'}
      - {series: 'outbox_relay_consumer_lag_seconds{consumer="stuck"}', values: '0+60x90'}
      - {series: 'outbox_relay_consumer_pending_messages{consumer="stuck"}', values: '9x90'}
      - {series: 'outbox_relay_consumer_unacknowledged_messages{consumer="stuck"}', values: '1x90'}
    promql_expr_test:
      - eval_time: 80m
        expr: count by (consumer) (ALERTS{alertname="OutboxRelayConsumerBehind", alertstate="firing"})
        exp_samples:
          - {labels: '{consumer="slow"}', value: 1}
          - {labels: '{consumer="level"}', value: 1}

  - name: dead letters are reported, unless their own retries end them
    interval: 1m
    input_series:
      - {series: 'outbox_relay_consumer_dead_letters{consumer="lasting"}', values: '0x5 2x30'}
      - {series: 'outbox_relay_consumer_dead_letters{consumer="healed"}', values: '0x12 1x7 0x15'}
    promql_expr_test:
      - eval_time: 19m
        expr: count by (consumer) (ALERTS{alertname="OutboxRelayConsumerDeadLetters", alertstate="firing"})
        exp_samples:
          - {labels: '{consumer="lasting"}', value: 1}
