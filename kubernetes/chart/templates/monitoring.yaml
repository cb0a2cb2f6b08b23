{{- if .Values.monitoring.enabled }}
{{- $metadata := dict "name" .Release.Name "labels" .Values.monitoring.labels | toJson }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ $metadata }}
spec:
  selector: {matchLabels: { {{ include "ogel.labels" (list . "") }} }}
  jobLabel: app.kubernetes.io/component
  podMetricsEndpoints: [{port: http}]
---
# Computes are not pods. The active control plane lists those that run.
apiVersion: monitoring.coreos.com/v1alpha1
kind: ScrapeConfig
metadata: {{ $metadata }}
spec:
  httpSDConfigs:
    {{- range include "ogel.addresses" (list . "control-plane" 8080 false) | splitList "," }}
    - url: http://{{ replace ":" (printf ".%s.svc:" $.Release.Namespace) . }}/metrics/targets
    {{- end }}
  relabelings: [{sourceLabels: [job], regex: postgres, action: keep}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ $metadata }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
