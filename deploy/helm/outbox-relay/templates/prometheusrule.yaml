{{- if .Values.prometheusRule.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "outbox-relay.name" . | quote }}
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- $docs := printf "runbook_url: %s/" (.Values.prometheusRule.docsURL | default "docs" | trimSuffix "/") }}
  groups:
    {{- (.Files.Get "files/alerts.yml" | replace "runbook_url: docs/" $docs | fromYaml).groups | toYaml | nindent 4 }}
    {{- if gt (int .Values.replicas) 1 }}
    {{- (.Files.Get "files/standby.yml" | replace "runbook_url: docs/" $docs | fromYaml).groups | toYaml | nindent 4 }}
    {{- end }}
{{- end }}
