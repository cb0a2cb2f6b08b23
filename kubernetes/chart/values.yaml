# Runs on one node, with a volume instead of a bucket, and one pod of each service except the safekeepers.
trial: false
trialStorage: {size: 10Gi, className: ""}

# The project that `helm install` creates; "" for none.
firstProject: app
pgVersion: 18

# Starts only the pods for restoring a backup. The restore determines the name of the catalog.
restore: false
catalog: main

image:
  # The release workflow sets it.
  repository: localhost/ogelbase
  # Defaults to the chart's appVersion.
  tag: ""
  # By image: safekeeper, pageserver, control-plane, compute, proxy, ogel or controller.
  digests: {}
  pullPolicy: IfNotPresent
  pullSecrets: []

bucket:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://ACCOUNT/CONTAINER/PREFIX
  url: ""
  # Not needed on AWS, Google Cloud or Azure.
  endpoint: ""
  # Only for s3:// URLs.
  region: ""
  # Has the credentials (OGEL_S3_ACCESS_KEY_ID and OGEL_S3_SECRET_ACCESS_KEY, OGEL_GCS_KEY or OGEL_AZURE_KEY), and
  # OGEL_KEY for encryption at rest.
  existingSecret: ""
  # For a workload identity. Hosts and proxies do not get it.
  serviceAccountName: ""

keys:
  # Has each file DIRECTORY/FILE of `ogel keys platform` and `ogel keys tls --proxy-names` as DIRECTORY.FILE.
  # Without it, the first installation creates RELEASE-keys.
  existingSecret: ""

tls:
  # Between services: "off", accept, connect or require. Change it by one step per upgrade.
  mode: require
  # Has ca.crt, tls.crt and tls.key for services.ogelbase.internal, as cert-manager writes them.
  existingSecret: ""

# Each service below also accepts these keys, and its own values take precedence.
defaults:
  env: {}
  extraEnvFrom: []
  extraVolumes: []
  extraVolumeMounts: []
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  priorityClassName: ""
  runtimeClassName: ""
  minReadySeconds: 15
  resources: {requests: {cpu: 50m, memory: 64Mi}}

safekeeper:
  replicas: 3
  # Requires three zones, with one safekeeper in each. Set it at the installation, because volumes stay in their zones.
  requireZones: false
  storage: {size: 20Gi, className: ""}
  resources: {requests: {cpu: 200m, memory: 256Mi}}

pageserver:
  replicas: 2
  storage: {size: 50Gi, className: ""}
  resources: {requests: {cpu: 250m, memory: 512Mi}}

controlPlane:
  replicas: 2
  storage: {size: 1Gi, className: ""}
  resources: {requests: {cpu: 100m, memory: 128Mi}}

host:
  replicas: 2
  # For caches and temporary tables. It is deleted with the pod.
  storage: {size: 50Gi, className: ""}
  resources: {requests: {cpu: 500m, memory: 2Gi}, limits: {memory: 2Gi}}
  # As root, a host runs each project as another user. false requires acceptSharedUser.
  runAsRoot: true
  acceptSharedUser: false

proxy:
  replicas: 3
  resources: {requests: {cpu: 100m, memory: 64Mi}}
  # A replaced proxy serves its clients this long. Give their pools a shorter connection lifetime.
  drainSeconds: 300
  # For connection strings and the generated certificate. Defaults to the name of the Service.
  hostname: ""
  service:
    type: ClusterIP
    port: 5432
    nodePort: 0
    # Defaults to Local for LoadBalancer and NodePort. With Cluster, the proxy sees nodes' addresses instead of clients'.
    externalTrafficPolicy: ""
    # The networks from which a LoadBalancer accepts clients; all if empty.
    loadBalancerSourceRanges: []
    # Defaults to PreferSameNode if Helm is connected to Kubernetes 1.34 or later, and otherwise to PreferClose.
    trafficDistribution: ""
    annotations: {}
  # Has tls.crt and tls.key for clients, and optionally ca.crt.
  tls: {existingSecret: ""}

backup:
  # The backup repository, in the form of bucket.url; "" disables backups.
  url: ""
  endpoint: ""
  region: ""
  # Has the credentials, with names that begin with OGEL_SECOND_ instead of OGEL_.
  existingSecret: ""
  # The workload identity of backups and restores, which use both stores. Defaults to bucket.serviceAccountName.
  serviceAccountName: ""

controller:
  enabled: false
  # Defaults to the release's namespace. With ["*"], the controller can read and write Secrets in all namespaces.
  namespaces: []

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may reach the HTTP ports, such as Prometheus.
  metricsFrom: []
  # Egress rules for imports, subscriptions and extension packages. Hosts can always reach DNS and the release's pods.
  hostEgress:
    - to:
        - ipBlock: {cidr: 0.0.0.0/0, except: [10.0.0.0/8, 100.64.0.0/10, 169.254.0.0/16, 172.16.0.0/12, 192.168.0.0/16]}
  # The IPv6 ranges of your pods, nodes and private networks. If any is set, hosts reach all other public IPv6 addresses.
  internalIPv6Ranges: []

monitoring:
  # Requires the Prometheus Operator.
  enabled: false
  labels: {}
