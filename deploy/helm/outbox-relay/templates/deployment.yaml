apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "outbox-relay.name" . | quote }}
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "outbox-relay.selector" . | nindent 6 }}
      app.kubernetes.io/component: relay
  template:
    metadata:
      labels:
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- include "outbox-relay.labels" . | nindent 8 }}
        app.kubernetes.io/component: relay
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "outbox-relay.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "outbox-relay.selector" . | nindent 14 }}
              app.kubernetes.io/component: relay
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: outbox-relay
          image: {{ include "outbox-relay.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            {{- include "outbox-relay.config" . | trim | nindent 12 }}
            {{- include "outbox-relay.secretVariables" . | trim | nindent 12 }}
            - name: OUTBOX_HTTP_ADDR
              value: ":8080"
            - name: GOMEMLIMIT
              value: {{ .Values.goMemLimit }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
          volumeMounts:
            {{- include "outbox-relay.mounts" . | nindent 12 }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "outbox-relay.containerSecurity" . | nindent 12 }}
      volumes:
        {{- include "outbox-relay.volumes" (dict "release" . "secrets" .Values.secrets) | nindent 8 }}
