# For outboxes with two relays, one of them a standby: load this next to alerts.yml.
groups:
  - name: outbox-relay-standby
    rules:
      - alert: OutboxRelayStandbyMissing
        expr: |
          min without (outbox, server) (sum by (namespace, job, slot, stream, outbox, server) (
            (outbox_relay_state{state="standby"} unless on (job, instance) outbox_relay_trouble{reason="no_takeover"} == 1)
            * on (job, instance) group_left (slot, stream, outbox, server) (outbox_relay_identity_info or on (job, instance) outbox_relay_outbox_info)
          )) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No relay stands by for slot {{ $labels.slot }} and stream {{ $labels.stream }}
          description: If the active relay dies, no other relay takes over. A standby that is not ready to take over, as its /readyz says, doesn't count.
          runbook_url: docs/incidents.md#outboxrelaystandbymissing
