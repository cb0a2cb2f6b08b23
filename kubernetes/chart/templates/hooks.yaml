{{- $name := .Release.Name }}
{{- $metadata := include "ogel.metadata" (list . "setup") }}
{{- $cleanup := `helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"` }}
{{- $always := printf `{%s, annotations: {helm.sh/hook: "pre-install,post-install,pre-upgrade,pre-rollback", helm.sh/hook-weight: "-1", %s}}` $metadata $cleanup }}
apiVersion: v1
kind: ServiceAccount
metadata: {{ $always }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{ $always }}
rules:
  - {apiGroups: [""], resources: [secrets, configmaps], verbs: [create]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}-keys, {{ $name }}-connection], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-{{ $name }}-safekeeper-1], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-version, {{ $name }}-storage], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{ $always }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-setup}
subjects: [{kind: ServiceAccount, name: {{ $name }}-setup}]
---
# Templates must not generate keys: a GitOps tool would replace them at each rendering.
apiVersion: batch/v1
kind: Job
metadata: { {{ $metadata }}, annotations: {helm.sh/hook: "pre-install,pre-upgrade,pre-rollback", {{ $cleanup }}}}
spec:
  backoffLimit: 0
  template:
    metadata: {annotations: {{ toJson .Values.defaults.podAnnotations }}}
    spec:
      {{- include "ogel.pod" (list . "setup") | nindent 6 }}
      serviceAccountName: {{ $name }}-setup
      restartPolicy: Never
      containers:
        - name: version
          {{- include "ogel.container" (list . "setup" "controller") | nindent 10 }}
          args: [check-version, {{ $name }}-version]
      {{- /* An upgrade or a restore must not replace lost keys silently. */}}
      {{- $createsKeys := and .Release.IsInstall (not .Values.restore) (not .Values.keys.existingSecret) }}
      {{- if $createsKeys }}
        - name: keys
          {{- include "ogel.container" (list . "setup" "controller") | nindent 10 }}
          args: [store-keys, {{ $name }}-keys, /keys, data-{{ $name }}-safekeeper-1, --connection-secret={{ $name }}-connection]
          volumeMounts: [{name: keys, mountPath: /keys}]
      {{- end }}
      initContainers:
        - name: pods
          {{- include "ogel.container" (list . "setup" "controller") | nindent 10 }}
          {{- $env := (include "ogel.values" (list . "control-plane") | fromYaml).env }}
          args:
            - check-pods
            - {{ quote $name }}
            - --tls-mode={{ .Values.tls.mode }}
            - --remote={{ $env.OGEL_REMOTE | default .Values.bucket.url | default "file:///objects/store" }}
            - --catalog={{ $env.OGEL_CATALOG | default .Values.catalog }}
            {{- if .Values.restore }}
            - --restore
            {{- end }}
      {{- if $createsKeys }}
        - name: generate
          {{- include "ogel.container" (list . "setup" "control-plane") | nindent 10 }}
          {{- $service := print $name "." .Release.Namespace }}
          command: [sh, -ec, 'ogel keys platform /keys; ogel keys tls /keys --proxy-names "$0"']
          args: [{{ list $name $service (print $service ".svc") (print $service ".svc.cluster.local") (include "ogel.hostname" .) "localhost" | uniq | join "," | quote }}]
          volumeMounts: [{name: keys, mountPath: /keys}]
      {{- end }}
      volumes: [{name: keys, emptyDir: {medium: Memory}}]
{{- if and .Values.firstProject (not .Values.restore) }}
---
apiVersion: batch/v1
kind: Job
metadata: { {{ include "ogel.metadata" (list . "first-project") }}, annotations: {helm.sh/hook: post-install, {{ $cleanup }}}}
spec:
  backoffLimit: 2
  template:
    metadata: {labels: { {{ include "ogel.labels" (list . "setup") }} }, annotations: {{ toJson .Values.defaults.podAnnotations }}}
    spec:
      {{- include "ogel.apiClient" (list . "setup" (list "first-project" .Values.firstProject (print $name "-connection"))) | nindent 6 }}
      serviceAccountName: {{ $name }}-setup
      restartPolicy: Never
{{- end }}
---
apiVersion: v1
kind: Pod
metadata: { {{ include "ogel.metadata" (list . "test") }}, annotations: {helm.sh/hook: test, {{ $cleanup }}}}
spec:
  {{- include "ogel.pod" (list . "test") | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: status
      {{- include "ogel.container" (list . "test" "control-plane") | nindent 6 }}
      command: [ogel, status]
      env:
        - {name: OGEL_API, value: "https://{{ $name }}:{{ .Values.proxy.service.port }}"}
        - {name: OGEL_API_KEY_FILE, value: /keys/api.key}
        - {name: OGEL_API_CERT, value: /proxy-tls/tls.crt}
      volumeMounts: [{name: keys, mountPath: /keys}, {name: proxy-tls, mountPath: /proxy-tls}]
  volumes:
    - {{- include "ogel.keyVolume" (list . "keys" "control-plane" "api.key") | nindent 6 }}
    - {{- include "ogel.keyVolume" (list . "proxy-tls" "proxy-tls" "tls.crt") | nindent 6 }}
