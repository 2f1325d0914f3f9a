# Makes the outbox table, its publication and the relay's own tables, as the owner
# of the database. Once before the relay, and with each release; it can run again.
# kubectl create secret generic outbox-relay-owner --from-literal=postgres-url=postgres://owner:…@db/app
apiVersion: batch/v1
kind: Job
metadata:
  name: outbox-relay-migrate
  labels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: migrate}
spec:
  backoffLimit: 3
  template:
    metadata:
      labels: {app.kubernetes.io/name: outbox-relay, app.kubernetes.io/component: migrate}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: migrate
          image: outbox-relay:1.3.0
          args: [migrate, --grant-relay=relay] # the role in the relay's URL; --grant-writer=ROLE is for the application
          env:
            - {name: OUTBOX_POSTGRES_URL_FILE, value: /etc/outbox-relay/postgres-url}
          volumeMounts:
            - {name: secrets, mountPath: /etc/outbox-relay, readOnly: true}
            - {name: outbox-relay-tmp, mountPath: /var/tmp} # for verify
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
          secret: {secretName: outbox-relay-owner}
