{{/* The name of the release's objects. It leaves room for their suffixes, and for the hash in a pod's label. */}}
{{- define "dhp.name" -}}
{{- $name := contains .Chart.Name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name .Chart.Name) -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "dhp.selector" -}}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the pods of one component, "agent" or "gateway". Takes (list $ component). */}}
{{- define "dhp.componentSelector" -}}
{{ include "dhp.selector" (first .) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* Takes (list $ suffix). */}}
{{- define "dhp.metadata" -}}
{{- $ := first . -}}
name: {{ include "dhp.name" $ }}{{ last . }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "dhp.selector" $ | nindent 2 }}
  app.kubernetes.io/version: {{ $.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
{{- end }}

{{/* The component that clients connect to. */}}
{{- define "dhp.front" -}}
{{ .Values.gateway.enabled | ternary "gateway" "agent" }}
{{- end }}

{{- define "dhp.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "dhp.scheme" -}}
{{ empty .Values.tls.secretName | ternary "http" "https" }}
{{- end }}

{{- define "dhp.publicUrl" -}}
{{- $service := printf "%s://%s.%s.svc:8470" (include "dhp.scheme" .) (include "dhp.name" .) .Release.Namespace -}}
{{ .Values.publicUrl | default $service }}
{{- end }}

{{/* The next two repeat the defaults of values.yaml, which --reuse-values of an earlier chart lacks. */}}
{{/* Takes (list $ component). */}}
{{- define "dhp.drainSeconds" -}}
{{- $values := (first .).Values -}}
{{ eq (last .) "gateway" | ternary ($values.gateway.drainSeconds | default 600) $values.drainSeconds | int }}
{{- end }}

{{/* Takes (list $ component). It is 0 for pods without a vote. */}}
{{- define "dhp.voterWaitSeconds" -}}
{{- $values := (first .).Values -}}
{{- $seconds := hasKey $values "voterWaitSeconds" | ternary $values.voterWaitSeconds 3600 -}}
{{ and (eq (last .) "agent") (eq $values.shape "peers") | ternary $seconds 0 | int }}
{{- end }}

{{- define "dhp.peers" -}}
{{- $name := include "dhp.name" . -}}
{{- range $n := until (int .Values.replicas) -}}
{{ if $n }},{{ end }}{{ include "dhp.scheme" $ }}://{{ $name }}-{{ $n }}.{{ $name }}-peers.{{ $.Release.Namespace }}.svc:8473
{{- end -}}
{{- end }}

{{/* Writes nested options into a dict of variables: a.b_c is DHP_SIDECAR_A__B_C. Takes (list variables prefix options). */}}
{{- define "dhp.flatten" -}}
{{- $variables := first . -}}
{{- $prefix := index . 1 -}}
{{- range $key, $value := last . -}}
  {{- $name := print $prefix ($key | replace "." "__" | upper) -}}
  {{- if and (eq $name "DHP_SIDECAR_RECORD__ROUTES") (kindIs "map" $value) -}}
    {{- $pairs := list -}}
    {{- range $route, $url := $value }}{{ $pairs = append $pairs (print $route "=" $url) }}{{ end -}}
    {{- $_ := set $variables "DHP_SIDECAR_RECORD" (join "," $pairs) -}}
  {{- else if kindIs "map" $value -}}
    {{- include "dhp.flatten" (list $variables (print $name "__") $value) -}}
  {{- else if kindIs "slice" $value -}}
    {{- $_ := set $variables $name (join "," $value) -}}
  {{- else if not (kindIs "invalid" $value) -}}
    {{- /* toJson, because a large number would otherwise be printed as 1e+06. */ -}}
    {{- $_ := set $variables $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Not empty if `options` or `env` sets a variable DHP_SIDECAR_PATTERN. Takes (list $ pattern). */}}
{{- define "dhp.hasOption" -}}
{{- $values := (first .).Values -}}
{{- $pattern := printf "^DHP_SIDECAR_(%s)$" (last .) -}}
{{- $variables := dict -}}
{{- include "dhp.flatten" (list $variables "DHP_SIDECAR_" $values.options) -}}
{{- range $values.env }}{{ $_ := set $variables .name (or .value .valueFrom) }}{{ end -}}
{{- range $name, $value := $variables }}{{ if and $value (regexMatch $pattern $name) }}true{{ end }}{{ end -}}
{{- end }}
