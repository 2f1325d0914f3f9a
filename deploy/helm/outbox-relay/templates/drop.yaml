{{- if .Values.migrate.enabled }}
# Never runs by itself: before the relay is uninstalled for good, a Job is created from it, which removes the slot.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "outbox-relay.dropName" . }}
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
    app.kubernetes.io/component: drop
spec:
  suspend: true
  schedule: "0 0 1 1 *"
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        {{- include "outbox-relay.command" (dict "release" . "args" (list "drop" (get .Values.config "SLOT" | default "outbox_relay"))) | nindent 8 }}
{{- end }}
