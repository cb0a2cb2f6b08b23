{{- if .Values.networkPolicy.enabled }}
{{- $release := printf "{matchLabels: {%s}}" (include "ogel.labels" (list . "")) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { {{ include "ogel.metadata" (list . "internal") }} }
spec:
  podSelector: {{ $release }}
  ingress:
    - from: [{podSelector: {{ $release }}}]
    {{- with .Values.networkPolicy.metricsFrom }}
    - {from: {{ toJson . }}, ports: [{port: http}]}
    {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { {{ include "ogel.metadata" (list . "proxy") }} }
spec:
  podSelector: {matchLabels: { {{ include "ogel.labels" (list . "proxy") }} }}
  ingress: [{ports: [{port: 5432}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { {{ include "ogel.metadata" (list . "host") }} }
spec:
  podSelector: {matchLabels: { {{ include "ogel.labels" (list . "host") }} }}
  policyTypes: [Egress]
  egress:
    - to: [{podSelector: {{ $release }}}]
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    {{- with .Values.networkPolicy.hostEgress }}{{ toYaml . | nindent 4 }}{{ end }}
    {{- with .Values.networkPolicy.internalIPv6Ranges }}
    {{- /* Unique local and link-local addresses, and the private IPv4 ranges behind NAT64. */}}
    {{- $private := list "fc00::/7" "fe80::/10" "64:ff9b::a00:0/104" "64:ff9b::6440:0/106" "64:ff9b::a9fe:0/112" "64:ff9b::ac10:0/108" "64:ff9b::c0a8:0/112" }}
    - to: [{ipBlock: {cidr: "::/0", except: {{ concat $private . | uniq | toJson }}}}]
    {{- end }}
{{- end }}
