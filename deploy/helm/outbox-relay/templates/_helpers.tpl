{{- /* The start of every name. After the cut, it may end in a dot or a hyphen. */}}
{{- define "outbox-relay.stem" -}}
{{- if contains .Chart.Name .Release.Name }}{{ .Release.Name | trunc 50 | trimSuffix "-" }}{{ else }}{{ printf "%s-%s" .Release.Name .Chart.Name | trunc 50 | trimSuffix "-" }}{{ end }}
{{- end }}

{{- define "outbox-relay.name" -}}
{{ include "outbox-relay.stem" . | trimAll "-." }}
{{- end }}

{{- /* The start of a name that has a suffix, such as -migrate. */}}
{{- define "outbox-relay.prefix" -}}
{{ include "outbox-relay.stem" . | trimSuffix "." }}
{{- end }}

{{- /* A Service's name has no dot, and begins with a letter. */}}
{{- define "outbox-relay.serviceName" -}}
{{- if regexMatch "^[0-9]" .Release.Name }}relay-{{ end }}{{ include "outbox-relay.name" . | replace "." "-" }}
{{- end }}

{{- /* A CronJob's name has at most 52 characters. The hash keeps shortened names apart. */}}
{{- define "outbox-relay.dropName" -}}
{{- $prefix := include "outbox-relay.prefix" . }}
{{- if gt (len $prefix) 47 }}{{ $prefix | trunc 38 | trimAll "-." }}-{{ sha256sum .Release.Name | trunc 8 }}{{ else }}{{ $prefix }}{{ end }}-drop
{{- end }}

{{- /* A label's value has at most 63 characters, and begins and ends with a letter or a digit. */}}
{{- define "outbox-relay.labelValue" -}}
{{ regexReplaceAll "[^A-Za-z0-9._-]" . "_" | trunc 63 | trimAll "._-" | quote }}
{{- end }}

{{- define "outbox-relay.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "outbox-relay.labels" -}}
{{ include "outbox-relay.selector" . }}
app.kubernetes.io/version: {{ .Values.image.tag | default .Chart.AppVersion | trimPrefix "@" | splitList "@" | first | include "outbox-relay.labelValue" }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | include "outbox-relay.labelValue" }}
{{- end }}

{{- define "outbox-relay.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion | trimPrefix "@" -}}
{{ .Values.image.repository }}{{ regexMatch "^[a-z0-9]+:" $tag | ternary "@" ":" }}{{ $tag }}
{{- end }}

{{- define "outbox-relay.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- /* The variables of config: a large number stays one, 67108864 and not 6.7e+07. */}}
{{- define "outbox-relay.config" -}}
{{- range $name, $value := .Values.config }}
- name: OUTBOX_{{ $name }}
  value: {{ if kindIs "float64" $value }}{{ if eq $value (floor $value) }}{{ printf "%.0f" $value | quote }}{{ else }}{{ $value | quote }}{{ end }}{{ else }}{{ $value | quote }}{{ end }}
{{- end }}
{{- end }}

{{- /* Paths are values of NATS_CREDS and its like; the others have a twin for a path. */}}
{{- define "outbox-relay.secretVariables" -}}
{{- range $name, $_ := .Values.secrets }}
- name: OUTBOX_{{ $name }}{{ if not (has $name (list "NATS_CREDS" "NATS_CA" "NATS_CERT" "NATS_KEY")) }}_FILE{{ end }}
  value: /etc/outbox-relay/secrets/{{ $name }}
{{- end }}
{{- end }}

{{- define "outbox-relay.projected" -}}
projected:
  sources:
    {{- range $name, $from := . }}
    - secret:
        name: {{ $from.secret }}
        items: [{key: {{ $from.key | quote }}, path: {{ $name | quote }}}]
    {{- end }}
{{- end }}

{{- define "outbox-relay.mounts" -}}
- {name: secrets, mountPath: /etc/outbox-relay/secrets, readOnly: true}
- {name: outbox-relay-tmp, mountPath: /var/tmp}
{{- if .Values.files }}
- {name: files, mountPath: /etc/outbox-relay/files, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* The volumes of a pod of release that finds these secrets. */}}
{{- define "outbox-relay.volumes" -}}
- name: secrets
  {{- include "outbox-relay.projected" .secrets | nindent 2 }}
- {name: outbox-relay-tmp, emptyDir: {}}
{{- with .release.Values.files }}
- name: files
  {{- include "outbox-relay.projected" . | nindent 2 }}
{{- end }}
{{- with .release.Values.extraVolumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* What the pods of the relay and of commands have in common. */}}
{{- define "outbox-relay.pod" -}}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- /* The template of a pod that runs one command, with these args, as the owner of the database. */}}
{{- define "outbox-relay.command" -}}
{{- $ := .release }}
metadata:
  labels:
    {{- with $.Values.migrate.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
    {{- include "outbox-relay.labels" $ | nindent 4 }}
    app.kubernetes.io/component: {{ first .args }}
  {{- with $.Values.migrate.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  restartPolicy: Never
  {{- include "outbox-relay.pod" $ | nindent 2 }}
  {{- /* Rules about other pods are left out: one that keeps the relays apart could leave no node for the job. */}}
  {{- with ($.Values.affinity).nodeAffinity }}
  affinity:
    nodeAffinity:
      {{- toYaml . | nindent 6 }}
  {{- end }}
  containers:
    - name: {{ first .args }}
      image: {{ include "outbox-relay.image" $ | quote }}
      imagePullPolicy: {{ $.Values.image.pullPolicy }}
      args:
        {{- toYaml .args | nindent 8 }}
      env:
        {{- include "outbox-relay.config" $ | trim | nindent 8 }}
        - name: OUTBOX_POSTGRES_URL_FILE
          value: /etc/outbox-relay/secrets/POSTGRES_URL
        {{- with $.Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumeMounts:
        {{- include "outbox-relay.mounts" $ | nindent 8 }}
      resources:
        {{- toYaml $.Values.resources | nindent 8 }}
      securityContext:
        {{- include "outbox-relay.containerSecurity" $ | nindent 8 }}
  volumes:
    {{- include "outbox-relay.volumes" (dict "release" $ "secrets" (dict "POSTGRES_URL" $.Values.migrate.postgresURL)) | nindent 4 }}
{{- end }}
