{{- range $component := list "agent" (include "dhp.front" .) | uniq }}
{{- $metadata := include "dhp.metadata" (list $ (print "-" $component)) }}
{{- $selector := include "dhp.componentSelector" (list $ $component) }}
{{- if $.Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- end }}
{{- if $.Values.networkPolicy.enabled }}
---
{{- /* No rule opens the agent's own port, so clients cannot bypass the sidecar. */}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8470}, {port: 8473}]
      from:
        - podSelector:
            matchLabels: {{- include "dhp.selector" $ | nindent 14 }}
    {{- if and $.Values.networkPolicy.clients (eq $component (include "dhp.front" $)) }}
    - ports: [{port: 8470}, {port: 8474}]
      from: {{ toJson $.Values.networkPolicy.clients }}
    {{- end }}
    {{- with $.Values.networkPolicy.operators }}
    - ports: [{port: 8472}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
{{- end }}
