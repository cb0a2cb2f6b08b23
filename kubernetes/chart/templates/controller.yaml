{{- if and .Values.controller.enabled (not .Values.restore) }}
{{- $this := list . "controller" }}
{{- $own := include "ogel.values" $this | fromYaml }}
{{- $namespaces := .Values.controller.namespaces | default (list .Release.Namespace) }}
{{- if has "*" $namespaces }}{{ $namespaces = list "*" }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata: { {{ include "ogel.metadata" $this }} }
---
apiVersion: apps/v1
kind: Deployment
metadata: { {{ include "ogel.metadata" $this }} }
spec:
  selector: {matchLabels: { {{ include "ogel.labels" $this }} }}
  strategy: {type: Recreate}
  minReadySeconds: {{ $own.minReadySeconds }}
  template:
    metadata: {labels: { {{ include "ogel.labels" $this }} }, annotations: {{ toJson $own.podAnnotations }}}
    spec:
      {{- include "ogel.apiClient" (append $this (list "controller" "--namespaces" (join "," $namespaces))) | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}-controller
{{- /* Deleting a namespace deletes its Roles, but the controller must still remove the finalizers of its resources. */}}
{{- $resourcesIn := without $namespaces .Release.Namespace | empty | ternary .Release.Namespace "*" }}
{{- range append $namespaces $resourcesIn | uniq }}
{{- $kind := ternary "ClusterRole" "Role" (eq . "*") }}
{{- $metadata := dict "name" (printf "%s.%s-controller" $.Release.Namespace $.Release.Name) "namespace" (trimAll "*" .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata: {{ toJson $metadata }}
rules:
  {{- if eq . $resourcesIn }}
  - {apiGroups: [ogelbase.io], resources: [projects, branches], verbs: [get, list, watch, patch]}
  - {apiGroups: [ogelbase.io], resources: [projects/status, branches/status], verbs: [patch]}
  {{- end }}
  {{- if has . $namespaces }}
  - {apiGroups: [""], resources: [secrets], verbs: [get, create, update]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $metadata.name }}}
subjects: [{kind: ServiceAccount, name: {{ $.Release.Name }}-controller, namespace: {{ $.Release.Namespace }}}]
{{- end }}
{{- end }}
