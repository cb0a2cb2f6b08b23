{{/* Unless noted otherwise, the argument is a list of the root context and a service's name. */}}

{{- define "ogel.labels" -}}
app.kubernetes.io/name: ogelbase, app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
{{- with last . }}, app.kubernetes.io/component: {{ . }}{{ end }}
{{- end }}

{{- define "ogel.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}, labels: { {{ include "ogel.labels" . }} }
{{- end }}

{{/* A service's values with the defaults, as YAML. */}}
{{- define "ogel.values" -}}
{{- $values := (first .).Values }}
{{- $own := mergeOverwrite (dict "replicas" 1) (deepCopy $values.defaults) (get (omit $values "restore") (last . | replace "control-plane" "controlPlane") | default dict) }}
{{- if and $values.trial (ne (last .) "safekeeper") }}{{ $_ := set $own "replicas" 1 }}{{ end }}
{{- toYaml $own }}
{{- end }}

{{/* The argument also has a port, and whether to prefix each address with its node ID. */}}
{{- define "ogel.addresses" -}}
{{- range $i := until (int (include "ogel.values" (slice . 0 2) | fromYaml).replicas) }}
{{- if $i }},{{ end }}{{ if last $ }}{{ add1 $i }}={{ end }}{{ (first $).Release.Name }}-{{ index $ 1 }}-{{ add1 $i }}:{{ index $ 2 }}
{{- end }}
{{- end }}

{{/* The first port of each service is for HTTP. */}}
{{- define "ogel.ports" -}}
{safekeeper: [7676, 5454], pageserver: [9898, 6400], control-plane: [8080], host: [7878], proxy: [7879, 5432], backup: [9899]}
{{- end }}

{{/* These two take the root context. */}}
{{- define "ogel.keys" }}{{ .Values.keys.existingSecret | default (print .Release.Name "-keys") }}{{ end }}
{{- define "ogel.hostname" }}{{ .Values.proxy.hostname | default (printf "%s.%s.svc" .Release.Name .Release.Namespace) }}{{ end }}

{{/* The fields that all containers have. The argument also has the image's name. */}}
{{- define "ogel.container" -}}
{{- $root := first . }}{{ $image := $root.Values.image }}{{ $own := include "ogel.values" (slice . 0 2) | fromYaml -}}
image: {{ $image.repository }}/{{ last . }}{{ with get $image.digests (last .) }}@{{ . }}{{ else }}:{{ $image.tag | default $root.Chart.AppVersion }}{{ end }}
imagePullPolicy: {{ $image.pullPolicy }}
resources: {{ toJson $own.resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]{{ if $own.runAsRoot }}, add: [CHOWN, DAC_OVERRIDE, KILL, SETGID, SETUID]{{ end }}}
{{- end }}

{{/* The fields that all pods have. */}}
{{- define "ogel.pod" -}}
{{- $own := include "ogel.values" . | fromYaml -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson (first .).Values.image.pullSecrets }}
securityContext:
  seccompProfile: {type: RuntimeDefault}
  {{- if not $own.runAsRoot }}
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" }}
{{- with get $own $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* A volume with some files of a key directory: the root context, the volume's name, the directory, and the files. */}}
{{- define "ogel.keyVolume" -}}
{{- $values := (first .).Values }}{{ $directory := index . 2 }}
{{- $separate := get (dict "tls" $values.tls.existingSecret "proxy-tls" $values.proxy.tls.existingSecret) $directory -}}
name: {{ index . 1 }}
secret:
  secretName: {{ $separate | default (include "ogel.keys" (first .)) }}
  optional: {{ eq (index . 1) "proxy-ca" }}
  items:
  {{- range last . | splitList " " }}
    - {key: {{ if not $separate }}{{ $directory }}.{{ end }}{{ . }}, path: {{ . }}, mode: {{ ternary "0444" "0400" (hasSuffix ".crt" .) }}}
  {{- end }}
{{- end }}

{{/* The argument is a `storage` value. */}}
{{- define "ogel.claim" -}}
{accessModes: [ReadWriteOnce], resources: {requests: {storage: {{ .size }}}}{{ with .className }}, storageClassName: {{ . }}{{ end }}}
{{- end }}

{{/* A pod that runs ogel-kubernetes against the control planes. The argument also has the command's arguments. */}}
{{- define "ogel.apiClient" -}}
{{- $root := first . }}{{ $tls := has $root.Values.tls.mode (list "connect" "require") }}
{{- $own := include "ogel.values" (slice . 0 2) | fromYaml }}
{{- include "ogel.pod" (slice . 0 2) }}
containers:
  - name: main
    {{- include "ogel.container" (list $root (index . 1) "controller") | nindent 4 }}
    args: {{ toJson (last .) }}
    envFrom: {{ toJson $own.extraEnvFrom }}
    env:
      - {name: OGEL_CONTROL_PLANE, value: {{ include "ogel.addresses" (list $root "control-plane" 8080 false) | quote }}}
      - {name: OGEL_API_KEY_FILE, value: /keys/api.key}
      - {name: OGEL_PROXY_CA, value: /proxy-ca/ca.crt}
      {{- range $name, $value := merge (ternary (dict "OGEL_CLUSTER_CA" "/tls/ca.crt") dict $tls) $own.env }}
      - {name: {{ $name }}, value: {{ quote $value }}}
      {{- end }}
    volumeMounts:
      {{- range compact (list "keys" "proxy-ca" (ternary "tls" "" $tls)) }}
      - {name: {{ . }}, mountPath: /{{ . }}}
      {{- end }}
      {{- with $own.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  - {{- include "ogel.keyVolume" (list $root "keys" "control-plane" "api.key") | nindent 4 }}
  - {{- include "ogel.keyVolume" (list $root "proxy-ca" "proxy-tls" "ca.crt") | nindent 4 }}
  {{- if $tls }}
  - {{- include "ogel.keyVolume" (list $root "tls" "tls" "ca.crt") | nindent 4 }}
  {{- end }}
  {{- with $own.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
