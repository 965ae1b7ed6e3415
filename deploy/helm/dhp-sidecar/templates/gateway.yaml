{{- if .Values.gateway.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "dhp.metadata" (list . "-gateway") | nindent 2 }}
spec:
  replicas: {{ .Values.gateway.replicas }}
  minReadySeconds: 5
  strategy:
    rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "dhp.componentSelector" (list . "gateway") | nindent 6 }}
  template: {{- include "dhp.pod" (list . "gateway") | nindent 4 }}
{{- end }}
