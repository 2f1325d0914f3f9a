# The relay next to an application, as a native sidecar (Kubernetes 1.29 or newer):
# it starts before the application and is stopped after it, so that it publishes
# what the application wrote last. One of the pods' relays has the slot, the others
# stand by.
# kubectl create secret generic outbox-relay --from-literal=postgres-url=postgres://relay:…@db/app
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
  labels: {app.kubernetes.io/name: shop}
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: shop}
  template:
    metadata:
      labels: {app.kubernetes.io/name: shop}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The application's time to stop, and then OUTBOX_SHUTDOWN_GRACE.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: outbox-relay
          image: outbox-relay:1.3.0
          restartPolicy: Always
          env:
            - {name: OUTBOX_POSTGRES_URL_FILE, value: /etc/outbox-relay/postgres-url}
            - {name: OUTBOX_NATS_URL, value: "nats://nats:4222"}
            # A sidecar that exits makes its pod unready. This one stays up and tries again.
            - {name: OUTBOX_ON_FATAL, value: wait}
            # The relay starts first, so it must not take a port of the application.
            - {name: OUTBOX_HTTP_ADDR, value: ":9480"}
            - {name: OUTBOX_LOG_FORMAT, value: json}
            - {name: GOMEMLIMIT, value: 160MiB}
          ports:
            - {name: outbox-relay, containerPort: 9480}
          volumeMounts:
            - {name: outbox-relay, mountPath: /etc/outbox-relay, readOnly: true}
            - {name: outbox-relay-tmp, mountPath: /var/tmp} # for verify
          # No probes: a failed startup probe keeps the application from starting, and
          # a failed liveness or readiness probe takes it out of its Service. Scrape the
          # port above, and load deploy/prometheus/alerts.yml instead.
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      containers:
        - name: shop # the application
          image: shop:1.0.0
          ports:
            - {name: http, containerPort: 8000}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: outbox-relay-tmp, emptyDir: {}}
        - name: outbox-relay
          # Without the Secret the application starts, and the relay waits for it.
          secret: {secretName: outbox-relay, optional: true}
