{{/* What distinguishes the services, as YAML. The argument is the root context. Empty variables are omitted. */}}
{{- define "ogel.services" -}}
{{- $v := .Values }}
{{- $peers := include "ogel.addresses" (list . "safekeeper" 5454 true) | quote }}
{{- $safekeepers := include "ogel.addresses" (list . "safekeeper" 7676 false) | quote }}
{{- $planes := include "ogel.addresses" (list . "control-plane" 8080 false) | quote }}
{{- $isLone := or $v.trial (eq (int $v.pageserver.replicas) 1) }}
{{- $idle := `[sh, -c, "trap exit TERM; while :; do sleep 1; done"]` }}
safekeeper:
  image: safekeeper
  command: {{ ternary $idle "[safekeeper]" $v.restore }}
  stateful: true
  stores: [bucket]
  probe: {{ ternary "" "/rolloutz" $v.restore }}
  keys: [storage, keys.pub safekeeper.token]
  env:
    OGEL_PEERS: {{ $peers }}
    OGEL_AUTH_KEYS: /keys/keys.pub
    OGEL_AUTH_TOKEN_FILE: /keys/safekeeper.token
{{- if $v.restore }}
restore:
  image: ogel
  command: {{ $idle }}
  stores: [bucket, backup]
  keys: [control-plane, passwords.key]
  env:
    OGEL_DIR: /data/cluster
    OGEL_RETENTION_S: {{ $v.pageserver | dig "env" "OGEL_RETENTION_S" "" | quote }}
{{- else }}
pageserver:
  image: pageserver
  command: [pageserver]
  stateful: true
  stores: [bucket]
  probe: {{ ternary "/readyz" "/rolloutz" $isLone }}
  keys: [storage, keys.pub pageserver.token]
  env:
    OGEL_SAFEKEEPERS: {{ include "ogel.addresses" (list . "safekeeper" 5454 false) | quote }}
    OGEL_TEMPLATE: /usr/local/share/ogel/template.tar.zst,/usr/local/share/ogel/template-18.tar.zst
    OGEL_AUTH_KEYS: /keys/keys.pub
    OGEL_AUTH_TOKEN_FILE: /keys/pageserver.token
control-plane:
  image: control-plane
  command: [sh, -c, 'exec control-plane {{- if contains "," $planes }} --standby {{ .Release.Name }}-control-plane-$$((3 - OGEL_NODE_ID)):8080{{ end }}']
  stateful: true
  stores: [bucket]
  probe: /rolloutz
  keys: [control-plane, key admin.token api.key host.key proxy.key passwords.key]
  env:
    OGEL_HTTP_LISTEN: "[::]:8080"
    OGEL_SAFEKEEPERS_HTTP: {{ $safekeepers }}
    OGEL_PAGESERVER_HTTP: {{ include "ogel.addresses" (list . "pageserver" 9898 false) | quote }}
    OGEL_PROXY: {{ include "ogel.hostname" . }}:{{ ternary $v.proxy.service.nodePort 0 (and (eq $v.proxy.service.type "NodePort") (ne $v.proxy.hostname "")) | default $v.proxy.service.port }}
    OGEL_PROXY_HTTP: {{ .Release.Name }}-proxy:7879
    OGEL_BACKUP_HTTP: {{ if $v.backup.url }}{{ .Release.Name }}-backup:9899{{ end }}
    OGEL_CATALOG: {{ quote $v.catalog }}
    OGEL_PG_VERSION: {{ $v.pgVersion }}
    OGEL_TAKEOVER_S: 8
    OGEL_KEYS_DIR: /keys
    OGEL_PASSWORDS_KEY_FILE: /keys/passwords.key
    OGEL_AUTH_SIGNING_KEY: /keys/key
    OGEL_AUTH_TOKEN_FILE: /keys/admin.token
    # For `ogel` in this container. The proxy finds the active control plane.
    OGEL_API: https://{{ .Release.Name }}:{{ $v.proxy.service.port }}
    OGEL_API_KEY_FILE: /keys/api.key
    OGEL_CONNECT: {{ .Release.Name }}:{{ $v.proxy.service.port }}
    OGEL_API_CERT: /proxy-tls/tls.crt
  proxyTls: tls.crt
host:
  image: compute
  command: [compute, host]
  probe: /rolloutz
  keys: [computes, keys.pub api.key]
  env:
    OGEL_SAFEKEEPERS: {{ $peers }}
    OGEL_PAGESERVER: {{ .Release.Name }}-pageserver-1:6400
    OGEL_CONTROL_PLANE: {{ $planes }}
    OGEL_PG_PREFIX: /opt/ogel/pgsql,/opt/ogel/pgsql-18
    OGEL_EXT_DIR: /usr/local/lib/ogel,/usr/local/lib/ogel/18
    OGEL_AUTH_KEYS: /keys/keys.pub
    OGEL_API_KEY_FILE: /keys/api.key
proxy:
  image: proxy
  command: [proxy]
  probe: /readyz
  keys: [proxy, api.key]
  proxyTls: tls.crt tls.key
  env:
    OGEL_HTTP_LISTEN: "[::]:7879"
    OGEL_CONTROL_PLANE: {{ $planes }}
    OGEL_API_KEY_FILE: /keys/api.key
    OGEL_TLS_CERT: /proxy-tls/tls.crt
    OGEL_TLS_KEY: /proxy-tls/tls.key
    OGEL_DRAIN_S: {{ $v.proxy.drainSeconds }}
{{- if $v.backup.url }}
backup:
  image: pageserver
  command: [pageserver, store, copier, --listen-http, "[::]:9899"]
  stores: [bucket, backup]
  probe: /healthz
  keys: [storage, pageserver.token]
  env:
    OGEL_SAFEKEEPERS_HTTP: {{ $safekeepers }}
    OGEL_AUTH_TOKEN_FILE: /keys/pageserver.token
{{- end }}
{{- end }}
{{- end }}
