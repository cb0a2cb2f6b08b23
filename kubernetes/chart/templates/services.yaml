{{- with .Values.proxy.service }}
apiVersion: v1
kind: Service
metadata: {name: {{ $.Release.Name }}, labels: { {{ include "ogel.labels" (list $ "proxy") }} }, annotations: {{ toJson .annotations }}}
spec:
  type: {{ .type }}
  # Kubernetes keeps routing to the pods of a lost node for almost a minute. A node with a nearby proxy avoids them.
  {{- /* Without a cluster, Helm assumes its newest Kubernetes version, and knows no kinds. */}}
  {{- $isRecent := and ($.Capabilities.APIVersions.Has "apps/v1/Deployment") (semverCompare ">=1.34-0" $.Capabilities.KubeVersion.Version) }}
  trafficDistribution: {{ .trafficDistribution | default (ternary "PreferSameNode" "PreferClose" $isRecent) }}
  {{- if has .type (list "LoadBalancer" "NodePort") }}
  # Local preserves the clients' addresses, on which the projects' address lists and the audit log depend.
  externalTrafficPolicy: {{ .externalTrafficPolicy | default "Local" }}
  {{- else if .externalTrafficPolicy }}
  {{- fail "proxy.service.externalTrafficPolicy requires the type LoadBalancer or NodePort" }}
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  {{- if ne $.Values.proxy.service.type "LoadBalancer" }}{{ fail "proxy.service.loadBalancerSourceRanges requires the type LoadBalancer" }}{{ end }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: { {{ include "ogel.labels" (list $ "proxy") }} }
  ports: [{name: postgresql, port: {{ .port }}, targetPort: 5432{{ with .nodePort }}, nodePort: {{ . }}{{ end }}}]
{{- end }}
{{- range $name, $service := omit (include "ogel.services" . | fromYaml) "host" "restore" }}
{{- $labels := include "ogel.labels" (list $ $name) }}
{{- $names := list (print $.Release.Name "-" $name) }}
{{- /* A pod's own Service keeps its address. Headless DNS would point to a replaced pod for 30 seconds. */}}
{{- if $service.stateful }}{{ $names = include "ogel.addresses" (list $ $name "" false) | replace ":" "" | splitList "," }}{{ end }}
{{- range $names }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ . }}, labels: { {{ $labels }} }}
spec:
  publishNotReadyAddresses: {{ $service.stateful | default false }}
  selector: { {{ $labels }}{{ if $service.stateful }}, statefulset.kubernetes.io/pod-name: {{ . }}{{ end }} }
  ports:
    {{- range $i, $port := get (include "ogel.ports" $ | fromYaml) $name }}
    - {name: {{ ternary "http" "postgresql" (eq $i 0) }}, port: {{ $port }}, appProtocol: tcp}
    {{- end }}
{{- end }}
{{- end }}
