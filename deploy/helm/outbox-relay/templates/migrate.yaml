{{- if .Values.migrate.enabled }}
{{- $args := list "migrate" }}
{{- with .Values.migrate.grantRelay }}{{ $args = append $args (printf "--grant-relay=%s" .) }}{{ end }}
{{- with .Values.migrate.grantWriter }}{{ $args = append $args (printf "--grant-writer=%s" .) }}{{ end }}
{{- if .Values.migrate.subscribersReady }}{{ $args = append $args "--subscribers-ready" }}{{ end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "outbox-relay.prefix" . }}-migrate
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
    app.kubernetes.io/component: migrate
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    {{- include "outbox-relay.command" (dict "release" . "args" $args) | nindent 4 }}
{{- end }}
