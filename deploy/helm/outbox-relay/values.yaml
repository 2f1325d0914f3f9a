image:
  repository: outbox-relay
  tag: "" # a tag, tag@digest or a digest; empty: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []

# One works, the others stand by. 0 stops the relay: its slot then keeps WAL.
replicas: 2

# The relay's variables without OUTBOX_: {STREAM: ORDERS, AFTER_PUBLISH: delete}
config:
  NATS_URL: nats://nats:4222
  LOG_FORMAT: json

# Variables whose value is in a Secret. Each is mounted as a file, which the relay
# reads again at each reconnect: {NATS_CREDS: {secret: nats, key: relay.creds}}
secrets:
  POSTGRES_URL: {secret: outbox-relay, key: postgres-url}

# Other files of Secrets, below /etc/outbox-relay/files, for what an URL names:
# {postgres-ca.crt: {secret: db-ca, key: ca.crt}}
files: {}

# Migrates before each install and upgrade, as the owner of the database.
migrate:
  enabled: false
  postgresURL: {secret: outbox-relay-owner, key: postgres-url}
  # Existing roles, which get the rights that they need: that in secrets.POSTGRES_URL, and the application's.
  grantRelay: relay
  grantWriter: ""
  # Set this for one upgrade, if the job has refused to add a column, and you have prepared each database that subscribes to this one.
  subscribersReady: false
  # For the pods of the jobs migrate and drop. They don't get the relay's labels and annotations,
  # since these may inject a sidecar that keeps a job from ending.
  podAnnotations: {}
  podLabels: {}

resources:
  requests: {cpu: 50m, memory: 64Mi}
  limits: {memory: 256Mi}
# At least 96 MiB below limits.memory: a large event and the program come on top. Raise both with config.MAX_INFLIGHT_BYTES.
goMemLimit: 160MiB

# Longer than config.SHUTDOWN_GRACE.
terminationGracePeriodSeconds: 20

# Variables that are not the relay's own, such as OTEL_EXPORTER_OTLP_ENDPOINT, as a container has them.
# The jobs get extraEnv, extraVolumes and extraVolumeMounts, too.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# An existing account, where a cloud or a mesh identifies pods by it. They get no token for the Kubernetes API.
serviceAccountName: ""

# Only for the relay's pods. The jobs have their own, under migrate.
podAnnotations: {}
podLabels: {}

# For the relay and the jobs. Of affinity, the jobs get only nodeAffinity.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# Others reach only the HTTP port, and the pods only what egress has; empty: everything.
networkPolicy:
  enabled: false
  from: [] # empty: everybody may read metrics and the status page
  egress: []

# These two are kinds of the Prometheus operator. The rules and the dashboard cover all relays: with several releases,
# enable them in one.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  enabled: false
  docsURL: "" # where you serve this project's docs/: makes each alert's runbook_url a link
  labels: {}

# A ConfigMap for Grafana's sidecar.
dashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
