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
{{- end }}
