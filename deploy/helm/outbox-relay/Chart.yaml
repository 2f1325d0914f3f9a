apiVersion: v2
name: outbox-relay
description: Publishes a Postgres outbox table to NATS JetStream
type: application
version: 1.3.0
appVersion: "1.3.0"
kubeVersion: ">=1.25.0-0"
