{{- if .Values.dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "outbox-relay.prefix" . }}-dashboard
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
    {{- with .Values.dashboard.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  outbox-relay.json: |-
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
