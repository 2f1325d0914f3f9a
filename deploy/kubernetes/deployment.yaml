# The relay on its own: one replica works, the second stands by and takes over when
# the first dies. One replica does as well, then without the disruption budget: it
# would have nothing to keep up. In a rolling update a new pod stands by until the
# old one has drained.
# kubectl create secret generic outbox-relay --from-literal=postgres-url=postgres://relay:…@db/app
apiVersion: apps/v1
kind: Deployment
metadata:
  name: outbox-relay
  labels: {app.kubernetes.io/name: outbox-relay}
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: relay}
  template:
    metadata:
      labels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: relay}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than OUTBOX_SHUTDOWN_GRACE.
      terminationGracePeriodSeconds: 20
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: relay}
      containers:
        - name: outbox-relay
          image: outbox-relay:1.3.0
          env:
            - {name: OUTBOX_POSTGRES_URL_FILE, value: /etc/outbox-relay/postgres-url}
            - {name: OUTBOX_NATS_URL, value: "nats://nats:4222"}
            - {name: OUTBOX_HTTP_ADDR, value: ":8080"}
            - {name: OUTBOX_LOG_FORMAT, value: json}
            - {name: GOMEMLIMIT, value: 160MiB}
          ports:
            - {name: http, containerPort: 8080}
          volumeMounts:
            - {name: secrets, mountPath: /etc/outbox-relay, readOnly: true}
            - {name: outbox-relay-tmp, mountPath: /var/tmp} # for verify
          # /healthz fails where a restart is worth trying, /readyz where the relay
          # neither publishes nor stands ready to.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            initialDelaySeconds: 5
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - {name: outbox-relay-tmp, emptyDir: {}}
        - name: secrets
          secret: {secretName: outbox-relay}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: outbox-relay
  labels: {app.kubernetes.io/name: outbox-relay}
spec:
  maxUnavailable: 1
  # While NATS is away no relay is ready: nodes can be drained all the same. It needs 1.27.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: relay}
---
# For Prometheus and the status page; no event comes this way.
apiVersion: v1
kind: Service
metadata:
  name: outbox-relay
  labels: {app.kubernetes.io/name: outbox-relay}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: relay}
  ports:
    - {name: http, port: 8080, targetPort: http}
