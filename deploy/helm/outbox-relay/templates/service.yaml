apiVersion: v1
kind: Service
metadata:
  name: {{ include "outbox-relay.serviceName" . }}
  labels:
    {{- include "outbox-relay.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "outbox-relay.selector" . | nindent 4 }}
    app.kubernetes.io/component: relay
  ports:
    - {name: http, port: 8080, targetPort: http}
