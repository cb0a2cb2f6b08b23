{{- $v := .Values }}
{{- if eq $v.trial (ne $v.bucket.url "") }}{{ fail "set either bucket.url, or trial=true for a single node without a bucket" }}{{ end }}
{{- if and $v.trial (ne (print $v.pageserver.replicas "," $v.controlPlane.replicas "," $v.host.replicas "," $v.proxy.replicas) "2,2,2,3") }}
{{- fail "trial=true runs one pod of each service, so replicas cannot be set" }}
{{- end }}
{{- if and $v.restore (not $v.backup.url) }}{{ fail "restore=true requires backup.url" }}{{ end }}
{{- if and $v.backup.url (eq $v.backup.url $v.bucket.url) (eq $v.backup.endpoint $v.bucket.endpoint) }}
{{- fail "backup.url must differ from bucket.url" }}
{{- end }}
{{- range $key, $store := pick $v "bucket" "backup" }}
{{- if and $store.region $store.url (not (hasPrefix "s3:" $store.url)) }}{{ fail (print $key ".region applies only to an s3:// URL") }}{{ end }}
{{- end }}
{{- if and $v.trial $v.safekeeper.requireZones }}{{ fail "trial=true runs on one node, so safekeeper.requireZones cannot be set" }}{{ end }}
{{- if gt (len .Release.Name) 38 }}{{ fail "the release name can have at most 38 characters" }}{{ end }}
{{- if not (or $v.host.runAsRoot $v.host.acceptSharedUser) }}
{{- fail "with host.runAsRoot=false, all projects share the user that can read the host's keys; set host.acceptSharedUser=true to accept that" }}
{{- end }}

{{- range $name, $service := include "ogel.services" . | fromYaml }}
{{- $this := list $ $name }}
{{- $own := include "ogel.values" $this | fromYaml }}
{{- $labels := include "ogel.labels" $this }}
{{- $tls := and (ne $v.tls.mode "off") (ne $name "restore") }}
{{- $objects := and $v.trial (not (empty $service.stores)) }}
{{- $env := deepCopy $service.env }}
{{- if ne $name "restore" }}{{ $_ := set $env "OGEL_DATA_DIR" (print "/data/" $name) }}{{ end }}
{{- if $tls }}{{ $_ := merge $env (dict "OGEL_CLUSTER_TLS_DIR" "/tls" "OGEL_CLUSTER_TLS" $v.tls.mode) }}{{ end }}
{{- $envFrom := $own.extraEnvFrom }}
{{- $account := "" }}{{ $usesAzure := false }}
{{- range $service.stores }}
  {{- $store := get $v . }}{{ $prefix := ternary "OGEL_" "OGEL_SECOND_" (eq . "bucket") }}
  {{- $_ := set $env (print $prefix "REMOTE") ($store.url | default "file:///objects/store") }}
  {{- $provider := get (dict "gs:" "GCS" "az:" "AZURE") (trunc 3 $store.url) | default "S3" }}
  {{- $_ := merge $env (dict (print $prefix $provider "_ENDPOINT") $store.endpoint (print $prefix "S3_REGION") $store.region) }}
  {{- $account = $store.serviceAccountName | default $account }}
  {{- $usesAzure = or $usesAzure (eq $provider "AZURE") }}
  {{- with $store.existingSecret }}{{ $envFrom = append $envFrom (dict "secretRef" (dict "name" .)) }}{{ end }}
{{- end }}
---
apiVersion: apps/v1
kind: {{ if $service.stateful }}StatefulSet{{ else }}Deployment{{ end }}
metadata: { {{ include "ogel.metadata" $this }} }
spec:
  replicas: {{ $own.replicas }}
  selector: {matchLabels: { {{ $labels }} }}
  minReadySeconds: {{ $own.minReadySeconds }}
  {{- if $service.stateful }}
  serviceName: {{ $.Release.Name }}-{{ $name }}
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  volumeClaimTemplates: [{metadata: {name: data}, spec: {{ include "ogel.claim" $own.storage }}}]
  {{- else if $service.stores }}
  strategy: {type: Recreate}
  {{- else }}
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  {{- end }}
  template:
    metadata:
      {{- /* AKS gives a workload identity only to pods with this label. */}}
      labels: { {{ $labels }}{{ if and $account $usesAzure }}, azure.workload.identity/use: "true"{{ end }} }
      annotations: {{ toJson $own.podAnnotations }}
    spec:
      {{- include "ogel.pod" $this | nindent 6 }}
      automountServiceAccountToken: false
      {{- with $account }}
      serviceAccountName: {{ . }}
      {{- end }}
      {{- if eq $name "restore" }}
      shareProcessNamespace: true
      {{- end }}
      terminationGracePeriodSeconds: {{ add 60 ($own.drainSeconds | default 0) }}
      {{- if $objects }}
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: { {{ include "ogel.labels" (list $ "safekeeper") }} }}
      {{- else if not $v.trial }}
      {{- if $service.stateful }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: { {{ $labels }} }}}
      {{- end }}
      topologySpreadConstraints:
        {{- range $key, $otherwise := dict "kubernetes.io/hostname" "DoNotSchedule" "topology.kubernetes.io/zone" ($own.requireZones | default false | ternary "DoNotSchedule" "ScheduleAnyway") }}
        - topologyKey: {{ $key }}
          whenUnsatisfiable: {{ $otherwise }}
          maxSkew: 1
          {{- if and $own.requireZones (hasSuffix "zone" $key) }}
          # Otherwise a zone that has no node at the moment would not count.
          minDomains: 3
          {{- end }}
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: { {{ $labels }} }}
          matchLabelKeys: [pod-template-hash]
        {{- end }}
      {{- end }}
      containers:
        - name: main
          {{- include "ogel.container" (append $this $service.image) | nindent 10 }}
          command: {{ toJson $service.command }}
          envFrom: {{ toJson $envFrom }}
          env:
            {{- if $service.stateful }}
            - {name: OGEL_NODE_ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            {{- end }}
            {{- range $variable, $value := mergeOverwrite $env $own.env }}{{ if $value }}
            - {name: {{ $variable }}, value: {{ quote $value }}}
            {{- end }}{{ end }}
          {{- with $service.probe }}
          ports: [{name: http, containerPort: {{ get (include "ogel.ports" $ | fromYaml) $name | first }}}]
          readinessProbe: {httpGet: {port: http, path: {{ . }}}, periodSeconds: 2, timeoutSeconds: 5}
          startupProbe: {httpGet: {port: http, path: /healthz}, periodSeconds: 1, failureThreshold: 1800}
          livenessProbe: {httpGet: {port: http, path: /healthz}, timeoutSeconds: 10, failureThreshold: 6}
          {{- end }}
          {{- if eq $name "proxy" }}
          # Until all nodes have removed the pod from the Service.
          lifecycle: {preStop: {sleep: {seconds: 5}}}
          {{- end }}
          volumeMounts:
            {{- range compact (list "data" "tmp" "keys" (and $tls "tls") (and $service.proxyTls "proxy-tls") (and $objects "objects")) }}
            - {name: {{ . }}, mountPath: /{{ . }}}
            {{- end }}
            {{- with $own.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if has $name (list "host" "restore") }}
        - {name: data, ephemeral: {volumeClaimTemplate: {spec: {{ include "ogel.claim" ($own.storage | default $v.pageserver.storage) }}}}}
        {{- else if not $service.stateful }}
        - {name: data, emptyDir: {}}
        {{- end }}
        - {{- include "ogel.keyVolume" (concat (list $ "keys") $service.keys) | nindent 10 }}
        {{- if $tls }}
        - {{- include "ogel.keyVolume" (list $ "tls" "tls" "ca.crt tls.crt tls.key") | nindent 10 }}
        {{- end }}
        {{- with $service.proxyTls }}
        - {{- include "ogel.keyVolume" (list $ "proxy-tls" "proxy-tls" .) | nindent 10 }}
        {{- end }}
        {{- if $objects }}
        - {name: objects, persistentVolumeClaim: {claimName: {{ $.Release.Name }}-objects}}
        {{- end }}
        {{- with $own.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- if and (not $v.trial) (gt (int $own.replicas) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { {{ include "ogel.metadata" $this }} }
spec: {maxUnavailable: 1, selector: {matchLabels: { {{ $labels }} }}}
{{- end }}
{{- end }}
{{- if $v.trial }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { {{ include "ogel.metadata" (list . "objects") }}, annotations: {helm.sh/resource-policy: keep}}
spec: {{ include "ogel.claim" $v.trialStorage }}
{{- end }}
