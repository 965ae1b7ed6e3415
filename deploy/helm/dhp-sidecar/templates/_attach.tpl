{{/*
Why the agent does not attach, or nothing if it does. Without agent.attach, a release stays as it was installed, and
its Service remembers that. values.yaml has no default, because Helm would give it to existing releases too.
*/}}
{{- define "dhp.whyUnattached" -}}
{{- if kindIs "bool" .Values.agent.attach -}}
  {{- if not .Values.agent.attach }}agent.attach is false{{ end -}}
{{- else -}}
  {{- $service := lookup "v1" "Service" .Release.Namespace (include "dhp.name" .) -}}
  {{- if dig "metadata" "annotations" "dhp-sidecar/attached" "" $service -}}
    {{- /* It attaches already. */ -}}
  {{- else if or $service .Release.IsUpgrade -}}
    an upgrade does not turn that on
  {{- else if include "dhp.hasOption" (list . "RECORD|RECORD_+(ROUTES|HOSTS|DISABLED)|NO_RECORD|CONFIG|ATTACH") -}}
    your values already choose what is recorded
  {{- else if not (lookup "v1" "Pod" .Release.Namespace "") -}}
    {{- /* A cluster answers with a list, even an empty one. Without a cluster, an upgrade looks like an install. */ -}}
    the chart was rendered without a cluster, so this may be an upgrade
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "dhp.attaches" -}}
{{- if not (include "dhp.whyUnattached" .) }}true{{ end -}}
{{- end }}

{{/* Makes a container attach. Its own LD_PRELOAD follows ours. Takes (list $ container). */}}
{{- define "dhp.attachAgent" -}}
{{- $agent := last . -}}
{{- $env := list -}}
{{- $own := "" -}}
{{- with $agent.envFrom -}}
  {{- $default := dict "configMapRef" (dict "name" (print (include "dhp.name" (first $)) "-preload")) -}}
  {{- $_ := set $agent "envFrom" (prepend . $default) -}}
  {{- $own = ":$(LD_PRELOAD)" -}}
{{- end -}}
{{- range $agent.env -}}
  {{- if eq .name "LD_PRELOAD" -}}
    {{- $_ := set . "name" "DHP_AGENT_LD_PRELOAD" -}}
    {{- $own = ":$(DHP_AGENT_LD_PRELOAD)" -}}
  {{- end -}}
  {{- $env = append $env . -}}
{{- end -}}
{{- $_ := set $agent "env" (append $env (dict "name" "LD_PRELOAD" "value" (print "/dhp/attach.so" $own))) -}}
{{- $mount := dict "name" "dhp-attach" "mountPath" "/dhp" "readOnly" true -}}
{{- $_ := set $agent "volumeMounts" (append ($agent.volumeMounts | default list) $mount) -}}
{{- end }}
