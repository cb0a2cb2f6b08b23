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
{{- if not .Values.restore }}
{{- $of := printf `namespace="%s",pod=~"%s-%%s-.+"` .Release.Namespace .Release.Name }}
---
# A pod that is pending or missing is no target, so it has no series `up` that the other rules could compare with 0.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ dict "name" (print .Release.Name "-pods") "labels" .Values.monitoring.labels | toJson }}
spec:
  groups:
    - name: pods
      rules:
        {{- range $name := list "safekeeper" "pageserver" "control-plane" "host" "proxy" }}
        {{- $replicas := (include "ogel.values" (list $ $name) | fromYaml).replicas }}
        {{- $isSafekeeper := eq $name "safekeeper" }}
        - alert: {{ ternary "SafekeeperAway" "ServiceAway" $isSafekeeper }}
          expr: (count(up{ {{- printf $of $name -}} }) or vector(0)) < {{ $replicas }}
          for: {{ ternary "5m" "1m" $isSafekeeper }}
          labels: {severity: {{ ternary "warning" "critical" $isSafekeeper }}, job: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
          annotations:
            summary: Only {{ "{{ $value }}" }} of {{ $replicas }} {{ $name }} pods have started. `kubectl describe pod` shows why
            runbook: docs/troubleshooting.md#a-service-is-unavailable
        {{- end }}
        {{- $up := printf "up{%s}" (printf $of "safekeeper") }}
        - alert: QuorumGone
          expr: (sum({{ $up }}) or vector(0)) < 2 and (count({{ $up }}) or vector(0)) < 3
          for: 10s
          labels: {severity: critical, job: safekeeper, namespace: {{ quote .Release.Namespace }}}
          annotations:
            summary: Commits are blocked because a majority of safekeepers is missing or unreachable
            runbook: docs/troubleshooting.md#a-service-is-unavailable
{{- end }}
{{- end }}
