{{- $peers := eq .Values.shape "peers" }}
{{- if and $peers (or .Values.postgres.url .Values.postgres.existingSecret) }}
{{- fail "a Postgres database is given, but shape is peers: set shape=postgres" }}
{{- end }}
{{- if and $peers (lt (int .Values.replicas) 3) }}
{{- fail "shape peers needs at least 3 replicas for a majority: for fewer, set shape=postgres" }}
{{- end }}
{{- if not (include "dhp.attaches" .) }}
# The agent does not attach, because {{ include "dhp.whyUnattached" . }}. To record all its work, set agent.attach=true.
{{- end }}
apiVersion: apps/v1
kind: {{ $peers | ternary "StatefulSet" "Deployment" }}
metadata: {{- include "dhp.metadata" (list . "") | nindent 2 }}
spec:
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "dhp.componentSelector" (list . "agent") | nindent 6 }}
  template: {{- include "dhp.pod" (list . "agent") | nindent 4 }}
  {{- if $peers }}
  serviceName: {{ include "dhp.name" . }}-peers
  {{- /* No peer is ready before all have met once. */}}
  podManagementPolicy: Parallel
  volumeClaimTemplates:
    - metadata: {name: dhp-data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- else }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- end }}
{{- if and (include "dhp.attaches" .) .Values.agent.envFrom }}
---
{{- /* The agent's envFrom may set LD_PRELOAD. If nothing did, Kubernetes would leave $(LD_PRELOAD) unexpanded. */}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "dhp.metadata" (list . "-preload") | nindent 2 }}
data:
  LD_PRELOAD: ""
{{- end }}
