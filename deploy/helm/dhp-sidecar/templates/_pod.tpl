{{/* The pod template of a component. Takes (list $ component), as do the next two. */}}
{{- define "dhp.pod" -}}
{{- $ := first . -}}
{{- $component := last . -}}
metadata:
  labels:
    {{- merge (include "dhp.componentSelector" . | fromYaml) $.Values.podLabels | toYaml | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: dhp-sidecar
    {{- with $.Values.postgres.url }}
    checksum/postgres: {{ sha256sum . | trunc 8 | quote }}
    {{- end }}
    {{- with $.Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- /* A Service named dhp-sidecar would set DHP_SIDECAR_* variables. */}}
  enableServiceLinks: false
  automountServiceAccountToken: {{ $.Values.automountServiceAccountToken }}
  {{- /* One drain for the tasks, one for the streams, and time for the hook to linger and the agent to exit. */}}
  {{- $drains := eq $component "gateway" | ternary 1 2 }}
  terminationGracePeriodSeconds: {{ include "dhp.drainSeconds" . | mul $drains | add 20 (include "dhp.voterWaitSeconds" .) }}
  securityContext: {{ include "dhp.podSecurityContext" $ }}
  {{- range $field := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" "affinity" }}
  {{- with get $.Values $field }}
  {{ $field }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  topologySpreadConstraints:
    {{- $spread := $.Values.spread | default dict }}
    - topologyKey: {{ $spread.topologyKey | default "kubernetes.io/hostname" | quote }}
      maxSkew: 1
      {{- if and $spread.required (eq $component "agent") }}
      whenUnsatisfiable: DoNotSchedule
      {{- /* While there are fewer domains than this, each takes only one pod. */}}
      minDomains: {{ eq $.Values.shape "peers" | ternary $.Values.replicas 2 }}
      {{- else }}
      whenUnsatisfiable: ScheduleAnyway
      {{- end }}
      labelSelector:
        matchLabels: {{- include "dhp.componentSelector" . | nindent 10 }}
  {{- if eq $component "agent" }}
  initContainers:
    - {{- include "dhp.sidecar" . | nindent 6 }}
      restartPolicy: Always
  containers:
    - {{- include "dhp.agent" $ | nindent 6 }}
  {{- else }}
  containers:
    - {{- include "dhp.sidecar" . | nindent 6 }}
  {{- end }}
  volumes:
    - {name: dhp-tmp, emptyDir: {}}
    - name: dhp-keys
      secret: {secretName: {{ $.Values.existingSecret | default (include "dhp.name" $) | quote }}}
    {{- with $.Values.tls.secretName }}
    - name: dhp-tls
      secret: {secretName: {{ quote . }}}
    {{- end }}
    {{- if eq $component "agent" }}
    - {name: agent-tmp, emptyDir: {}}
    {{- if include "dhp.attaches" $ }}
    - {name: dhp-attach, emptyDir: {}}
    {{- end }}
    {{- end }}
    {{- if or (eq $component "gateway") (eq $.Values.shape "postgres") }}
    - {name: dhp-data, emptyDir: {}}
    {{- end }}
    {{- with $.Values.volumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{- define "dhp.sidecar" -}}
{{- $ := first . -}}
name: dhp-sidecar
image: {{ include "dhp.image" $ | quote }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
command: [dhp-sidecar, run]
env:
  {{- include "dhp.env" . | nindent 2 }}
ports:
  - {name: dhp-a2a, containerPort: 8470}
  - {name: dhp-control, containerPort: 8472}
  - {name: dhp-peer, containerPort: 8473}
  - {name: dhp-grpc, containerPort: 8474}
{{- /* The agent starts only after this probe has passed. /healthz depends on neither the agent nor the peers. */}}
startupProbe:
  httpGet: {{ include "dhp.get" "/healthz" }}
  periodSeconds: 1
  timeoutSeconds: 5
  failureThreshold: 300
livenessProbe:
  httpGet: {{ include "dhp.get" "/healthz" }}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {{ include "dhp.get" "/readyz" }}
  periodSeconds: 2
  timeoutSeconds: 5
lifecycle:
  preStop:
    exec:
      {{- if int (include "dhp.voterWaitSeconds" .) }}
      {{- /* A parallel StatefulSet stops the next pod although another is down. */}}
      command: [dhp-sidecar, drain, --linger, "5", --keep-majority]
      {{- else }}
      command: [dhp-sidecar, drain, --linger, "5"]
      {{- end }}
resources: {{ include "dhp.resources" $ }}
securityContext: {{ toJson $.Values.securityContext }}
volumeMounts:
  - {name: dhp-data, mountPath: /var/lib/dhp-sidecar}
  - {name: dhp-tmp, mountPath: /tmp}
  - {name: dhp-keys, mountPath: /etc/dhp-sidecar/keys, readOnly: true}
  {{- if and (eq (last .) "agent") (include "dhp.attaches" $) }}
  - {name: dhp-attach, mountPath: /dhp}
  {{- end }}
  {{- if $.Values.tls.secretName }}
  - {name: dhp-tls, mountPath: /etc/dhp-sidecar/tls, readOnly: true}
  {{- end }}
  {{- with $.Values.volumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{/* The pod spec of the agents that the cluster has now. It is empty for a new release, and without a cluster. */}}
{{- define "dhp.installedPod" -}}
{{- $found := dict -}}
{{- range list "StatefulSet" "Deployment" -}}
  {{- $found = $found | default (lookup "apps/v1" . $.Release.Namespace (include "dhp.name" $)) -}}
{{- end -}}
{{ dig "spec" "template" "spec" dict $found | toJson }}
{{- end }}

{{/* OpenShift refuses ids outside the namespace's range. A release that has the default user there keeps it. */}}
{{- define "dhp.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict -}}
{{- $rest := deepCopy $context -}}
{{- range list "runAsUser" "runAsGroup" "fsGroup" -}}
  {{- if eq (int (get $rest .)) 10001 }}{{ $_ := unset $rest . }}{{ end -}}
{{- end -}}
{{- $isAssigned := .Values.assignedUser -}}
{{- if and (not (kindIs "bool" $isAssigned)) (.Capabilities.APIVersions.Has "security.openshift.io/v1") -}}
  {{- $installed := include "dhp.installedPod" . | fromJson | dig "securityContext" "runAsUser" 0 -}}
  {{- $isAssigned = and (ne (int $installed) 10001) (eq (sub (len $context) (len $rest)) 3) -}}
{{- end -}}
{{ if $isAssigned }}{{ toJson $rest }}{{ else }}{{ toJson .Values.podSecurityContext }}{{ end }}
{{- end }}

{{- define "dhp.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy -}}
{{- if not (or (dig "requests" "memory" "" $resources) (dig "limits" "memory" "" $resources)) -}}
  {{- /* Until 0.5.0 the default request was 1Gi, and an upgrade does not lower it. */ -}}
  {{- $request := "256Mi" -}}
  {{- range (include "dhp.installedPod" . | fromJson).initContainers -}}
    {{- if and (eq .name "dhp-sidecar") (eq (dig "resources" "requests" "memory" "" .) "1Gi") -}}
      {{- $request = "1Gi" -}}
    {{- end -}}
  {{- end -}}
  {{- $_ := merge $resources (dict "requests" (dict "memory" $request) "limits" (dict "memory" "1Gi")) -}}
{{- end -}}
{{ toJson $resources }}
{{- end }}

{{- define "dhp.env" -}}
{{- $ := first . -}}
{{- $gateway := eq (last .) "gateway" -}}
{{- $front := eq (last .) (include "dhp.front" $) -}}
{{- $options := dict
  "name" "$(POD_NAME)"
  "group" (include "dhp.name" $)
  "host" "0.0.0.0"
  "public_url" ($front | ternary (include "dhp.publicUrl" $) "http://$(POD_IP):8470")
  "drain_s" (include "dhp.drainSeconds" .)
  "secret_key_file" "/etc/dhp-sidecar/keys/secret-key"
  "operator_token_file" "/etc/dhp-sidecar/keys/operator-token"
-}}
{{- if $gateway -}}
  {{- $_ := set $options "gateway" true -}}
{{- else -}}
  {{- $_ := set $options "agent" (printf "http://127.0.0.1:%d" (int $.Values.agent.port)) -}}
  {{- if include "dhp.attaches" $ }}{{ $_ := set $options "attach" "/dhp" }}{{ end -}}
  {{- if and (include "dhp.hasOption" (list $ "WORKSPACE(__DIRECTORY)?")) (not (include "dhp.hasOption" (list $ "WORKSPACE_+STATE_DIRECTORY"))) -}}
    {{- /* Not on a peer's volume: with notes that outlast the pod, the next pod's files could pass for a person's edits. */ -}}
    {{- $_ := set $options "workspace.state_directory" "/tmp/workspaces" -}}
  {{- end -}}
{{- end -}}
{{- if eq $.Values.shape "peers" -}}
  {{- $_ := set $options "store" "sqlite:////var/lib/dhp-sidecar/journal.db" -}}
  {{- $_ := set $options "cluster_secret_file" "/etc/dhp-sidecar/keys/cluster-secret" -}}
{{- end -}}
{{- if $.Values.tls.secretName -}}
  {{- /* Gateways call sidecars by pod IP, which no certificate names. */ -}}
  {{- $_ := set $options "tls" (dict
    "cert_file" "/etc/dhp-sidecar/tls/tls.crt"
    "key_file" "/etc/dhp-sidecar/tls/tls.key"
    "ca_file" "/etc/dhp-sidecar/tls/ca.crt"
    "ports" ($front | ternary "a2a,grpc,peer" "peer")
  ) -}}
{{- end -}}
{{- $variables := dict -}}
{{- include "dhp.flatten" (list $variables "DHP_SIDECAR_" $options) -}}
{{- include "dhp.flatten" (list $variables "DHP_SIDECAR_" $.Values.options) -}}
{{- if eq (get $variables "DHP_SIDECAR_AUTH__MODE") "token" -}}
  {{- $_ := merge $variables (dict "DHP_SIDECAR_AUTH__TOKEN_FILE" "/etc/dhp-sidecar/keys/callers") -}}
{{- end -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- if eq $.Values.shape "postgres" }}
- name: DHP_SIDECAR_STORE
  valueFrom:
    secretKeyRef:
      name: {{ $.Values.postgres.existingSecret | default (print (include "dhp.name" $) "-postgres") | quote }}
      key: {{ $.Values.postgres.key | quote }}
{{- end }}
{{- $peers := $gateway | ternary "DHP_SIDECAR_JOIN" "DHP_SIDECAR_PEERS" }}
{{- $isGiven := or (hasKey $variables $peers) (contains (printf "\"name\":%q" $peers) (toJson $.Values.env)) }}
{{- if and (eq $.Values.shape "peers") (not $isGiven) }}
{{- /* Not a value, or a change of replicas would replace every pod while the member list changes. */}}
- name: {{ $peers }}
  valueFrom:
    configMapKeyRef: {name: {{ include "dhp.name" $ }}-peers, key: urls}
{{- end }}
{{- /* An entry of `env` replaces the chart's variable of the same name. */}}
{{- range $.Values.env }}{{ $_ := unset $variables .name }}{{ end }}
{{- range $name, $value := $variables }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- with $.Values.env }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "dhp.agent" -}}
{{- $agent := omit .Values.agent "port" "attach" "hook" | deepCopy -}}
{{- if not $agent.image -}}
  {{- $command := list "python" "-m" "sidecar.tools.demo.slow_writer" "--pace" "0.2" "--port" (toString .Values.agent.port) -}}
  {{- $_ := merge $agent (dict "image" (include "dhp.image" .) "imagePullPolicy" .Values.image.pullPolicy "command" $command) -}}
{{- end -}}
{{- if not (dig "lifecycle" "preStop" "" $agent) -}}
  {{- /* Holds the agent's SIGTERM back until the sidecar has handed its tasks over. */ -}}
  {{- $_ := merge $agent (dict "lifecycle" (dict "preStop" (dict "httpGet" (include "dhp.get" "/drained" | fromYaml)))) -}}
{{- end -}}
{{- if include "dhp.attaches" . -}}
  {{- include "dhp.attachAgent" (list . $agent) -}}
{{- else if .Values.agent.hook -}}
  {{- fail "agent.hook was removed, and without it nothing would be recorded: set agent.attach=true" -}}
{{- end -}}
{{- $mounts := $agent.volumeMounts | default list -}}
{{- if not (contains "\"mountPath\":\"/tmp\"" (toJson $mounts)) -}}
  {{- $_ := set $agent "volumeMounts" (append $mounts (dict "name" "agent-tmp" "mountPath" "/tmp")) -}}
{{- end -}}
{{ merge $agent (dict "name" "agent") | toYaml }}
{{- end }}

{{/* A request of the kubelet to the control port. Its Host is one that allowed_hosts never excludes. Takes a path. */}}
{{- define "dhp.get" -}}
{path: {{ . }}, port: 8472, httpHeaders: [{name: Host, value: localhost}]}
{{- end }}
