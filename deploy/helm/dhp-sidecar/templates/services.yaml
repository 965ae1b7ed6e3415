apiVersion: v1
kind: Service
metadata: {{- include "dhp.metadata" (list . "") | nindent 2 }}
  {{- $annotations := .Values.service.annotations | default dict | deepCopy }}
  {{- if include "dhp.attaches" . }}{{ $_ := set $annotations "dhp-sidecar/attached" "true" }}{{ end }}
  {{- with $annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "dhp.componentSelector" (list . (include "dhp.front" .)) | nindent 4 }}
  ports:
    - {name: a2a, port: 8470}
    - {name: grpc, port: 8474}
{{- if eq .Values.shape "peers" }}
---
apiVersion: v1
kind: Service
metadata: {{- include "dhp.metadata" (list . "-peers") | nindent 2 }}
spec:
  clusterIP: None
  {{- /* A peer votes even while its agent is down, and must be found before it can become ready. */}}
  publishNotReadyAddresses: true
  selector: {{- include "dhp.componentSelector" (list . "agent") | nindent 4 }}
  ports:
    - {name: peer, port: 8473}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "dhp.metadata" (list . "-peers") | nindent 2 }}
data:
  urls: {{ include "dhp.peers" . | quote }}
{{- end }}
