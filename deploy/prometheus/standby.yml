# For outboxes with two relays, one of them a standby: load this next to alerts.yml.
groups:
  - name: outbox-relay-standby
    rules:
      - alert: OutboxRelayStandbyMissing
        # If a target has its own label "server" or "outbox", Prometheus gives the relay's label the prefix "exported_".
        expr: |
          min without (outbox, server) (sum by (namespace, job, slot, stream, outbox, server) (
            (outbox_relay_state{state="standby"} unless on (job, instance) outbox_relay_trouble{reason="no_takeover"} == 1)
            * on (job, instance) group_left (slot, stream, outbox, server) (
              label_replace(
                label_replace(outbox_relay_identity_info, "server", "$1", "exported_server", "(.+)"),
                "outbox", "$1", "exported_outbox", "(.+)"
              )
              or on (job, instance) group without (outbox, server) (outbox_relay_outbox_info)
            )
          )) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No relay stands by for slot {{ $labels.slot }} and stream {{ $labels.stream }}
          description: If the active relay dies, no other relay takes over. A standby that is not ready to take over, as its /readyz says, doesn't count.
          runbook_url: docs/incidents.md#outboxrelaystandbymissing
