# OgelBase on one machine: three safekeepers and a pageserver that store, hosts that run the databases' PostgreSQL, a control plane that knows them, and a
# proxy, the one door. Runs under docker-compose 1.29 and Compose v2.
#   docker-compose up -d && psql postgresql://postgres:postgres@127.0.0.1:55432/postgres
#   docker-compose exec control-plane ogel psql                     # every command on projects, branches and computes
# Settings come from the environment or a file `.env` (see .env.example). Set OGEL_PASSWORD before the first start; it takes effect once.
# Pages and finished WAL lie in the volume `objects`; docker-compose.s3.yml puts them into a bucket instead. One port is published, on loopback unless
# OGEL_SQL_ADDRESS says otherwise. Services show each other tokens, which `keys` makes at the first start.
x-health: &health
  interval: 2s
  timeout: 2s
  retries: 30

# Docker does not limit the size of a container's log by default.
x-logging: &logging
  driver: json-file
  options: {max-size: 64m, max-file: "2"}

x-needs-keys: &needs-keys
  keys: {condition: service_completed_successfully}

x-safekeeper: &safekeeper
  build: {context: ., target: safekeeper, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
  image: ${OGEL_IMAGES:-localhost/ogelbase}/safekeeper:${OGEL_IMAGE_TAG:-latest}
  logging: *logging
  depends_on: *needs-keys
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck: {<<: *health, test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7676/readyz"]}

# Encryption at rest, for the services that read and write data in the object store.
x-encryption: &encryption
  OGEL_KEY: ${OGEL_KEY:-}
  OGEL_OLD_KEY: ${OGEL_OLD_KEY:-}
  OGEL_ENCRYPTION: ${OGEL_ENCRYPTION:-}

x-repository: &repository
  OGEL_SECOND_REMOTE: ${OGEL_SECOND_REMOTE:-}
  OGEL_SECOND_S3_ENDPOINT: ${OGEL_SECOND_S3_ENDPOINT:-}
  OGEL_SECOND_S3_REGION: ${OGEL_SECOND_S3_REGION:-}
  OGEL_SECOND_S3_ACCESS_KEY_ID: ${OGEL_SECOND_S3_ACCESS_KEY_ID:-}
  OGEL_SECOND_S3_SECRET_ACCESS_KEY: ${OGEL_SECOND_S3_SECRET_ACCESS_KEY:-}
  OGEL_SECOND_GCS_ENDPOINT: ${OGEL_SECOND_GCS_ENDPOINT:-}
  OGEL_SECOND_GCS_KEY: ${OGEL_SECOND_GCS_KEY:-}
  OGEL_SECOND_AZURE_ENDPOINT: ${OGEL_SECOND_AZURE_ENDPOINT:-}
  OGEL_SECOND_AZURE_KEY: ${OGEL_SECOND_AZURE_KEY:-}
  OGEL_SECOND_AZURE_SAS_TOKEN: ${OGEL_SECOND_AZURE_SAS_TOKEN:-}
  AZURE_CLIENT_ID: ${AZURE_CLIENT_ID:-}

x-safekeeper-environment: &safekeeper-environment
  <<: *encryption
  OGEL_PEERS: 1=safekeeper-1:5454,2=safekeeper-2:5454,3=safekeeper-3:5454
  OGEL_REMOTE: file:///objects
  OGEL_AUTH_KEYS: /keys/keys.pub
  OGEL_AUTH_TOKEN_FILE: /keys/safekeeper.token
  OGEL_ALLOW_UNAUTHENTICATED: ${OGEL_ALLOW_UNAUTHENTICATED:-false}
  OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}

services:
  # Makes what is missing, and ends. Each service sees its own keys only.
  keys:
    build: {context: ., target: compute, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/compute:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    entrypoint: ["ogel", "keys", "platform", "/keys", "--owner", "10001"]
    restart: "no"
    volumes: ["keys-storage:/keys/storage", "keys-control-plane:/keys/control-plane", "keys-computes:/keys/computes", "keys-proxy:/keys/proxy"]

  safekeeper-1:
    <<: *safekeeper
    environment: {<<: *safekeeper-environment, OGEL_NODE_ID: "1"}
    volumes: ["safekeeper-1:/data", "objects:/objects", "keys-storage:/keys:ro"]
  safekeeper-2:
    <<: *safekeeper
    environment: {<<: *safekeeper-environment, OGEL_NODE_ID: "2"}
    volumes: ["safekeeper-2:/data", "objects:/objects", "keys-storage:/keys:ro"]
  safekeeper-3:
    <<: *safekeeper
    environment: {<<: *safekeeper-environment, OGEL_NODE_ID: "3"}
    volumes: ["safekeeper-3:/data", "objects:/objects", "keys-storage:/keys:ro"]

  # A second one takes over when the first is away: docker-compose up -d --scale pageserver=2
  pageserver:
    build: {context: ., target: pageserver, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/pageserver:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    scale: ${OGEL_PAGESERVERS:-1}
    environment:
      <<: *encryption
      OGEL_NODE_ID: "1"
      OGEL_SHARE_DATA_DIR: "true"
      OGEL_SAFEKEEPERS: safekeeper-1:5454,safekeeper-2:5454,safekeeper-3:5454
      OGEL_REMOTE: file:///objects
      OGEL_AUTH_KEYS: /keys/keys.pub
      OGEL_AUTH_TOKEN_FILE: /keys/pageserver.token
      OGEL_ALLOW_UNAUTHENTICATED: ${OGEL_ALLOW_UNAUTHENTICATED:-false}
      OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}
      OGEL_RETENTION_S: ${OGEL_RETENTION_S:-604800}
      OGEL_WAL_MARGIN_S: ${OGEL_WAL_MARGIN_S:-86400}
      OGEL_KEEP_WAL: ${OGEL_KEEP_WAL:-false}
      OGEL_PAGE_CACHE_MB: ${OGEL_PAGE_CACHE_MB:-128}
      OGEL_BLOCK_CACHE_MB: ${OGEL_BLOCK_CACHE_MB:-128}
      OGEL_DISK_BUDGET_MB: ${OGEL_DISK_BUDGET_MB:-0}
    depends_on: *needs-keys
    restart: unless-stopped
    stop_grace_period: 30s
    volumes: ["pageserver:/data", "objects:/objects", "keys-storage:/keys:ro"]
    healthcheck: {<<: *health, test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9898/readyz"]}

  control-plane:
    build: {context: ., target: control-plane, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/control-plane:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    environment:
      <<: *encryption
      OGEL_SAFEKEEPERS_HTTP: safekeeper-1:7676,safekeeper-2:7676,safekeeper-3:7676
      OGEL_PAGESERVER_HTTP: pageserver:9898
      OGEL_REMOTE: file:///objects
      OGEL_CATALOG: ${OGEL_CATALOG:-main}
      OGEL_KEYS_DIR: /keys
      OGEL_PASSWORDS_KEY_FILE: /keys/passwords.key
      OGEL_AUTH_SIGNING_KEY: /keys/key
      OGEL_AUTH_TOKEN_FILE: /keys/admin.token
      OGEL_MAIN: ${OGEL_TENANT:-00000000000000000000000000000001}/${OGEL_TIMELINE:-00000000000000000000000000000001}
      OGEL_MAIN_SLEEPS_AFTER_S: ${OGEL_MAIN_SLEEPS_AFTER_S:-0}
      OGEL_PASSWORD: ${OGEL_PASSWORD:-postgres}
      OGEL_PG_VERSION: ${OGEL_PG_VERSION:-18}
      OGEL_PG_SETTING: ${OGEL_PG_SETTING:-}
      OGEL_DRILL_EVERY_S: ${OGEL_DRILL_EVERY_S:-0}
      OGEL_PROXY: ${OGEL_HOST:-127.0.0.1}:${OGEL_SQL_PORT:-55432}
      OGEL_IMPORT_NETWORKS: ${OGEL_IMPORT_NETWORKS:-0.0.0.0/0,::/0}
      OGEL_PROXY_HTTP: proxy:7879
      # Passed only if .env sets it. The cluster is unhealthy while a configured backup service does not run.
      OGEL_BACKUP_HTTP:
      OGEL_PUBLISHED_ON: ${OGEL_SQL_ADDRESS:-127.0.0.1}
      OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}
      # For `ogel` in this container.
      OGEL_API: 127.0.0.1:8080
      OGEL_API_KEY_FILE: /keys/api.key
      OGEL_CONNECT: proxy:55432
    depends_on:
      safekeeper-1: {condition: service_healthy}
      safekeeper-2: {condition: service_healthy}
      safekeeper-3: {condition: service_healthy}
      pageserver: {condition: service_healthy}
    restart: unless-stopped
    stop_grace_period: 30s
    volumes: ["control-plane:/data", "objects:/objects", "keys-control-plane:/keys"]
    healthcheck: {<<: *health, test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8080/healthz"]}

  # As many as there are machines' worth of memory for: docker-compose up -d --scale computes=3
  computes:
    build: {context: ., target: compute, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/compute:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    entrypoint: ["compute", "host", "--data-dir", "/data/host", "--pg-prefix", "/opt/ogel/pgsql,/opt/ogel/pgsql-18", "--ext-dir", "/usr/local/lib/ogel,/usr/local/lib/ogel/18"]
    # Databases give way to one another by their tiers; PostgreSQL itself runs without it.
    cap_add: [SYS_NICE]
    environment:
      OGEL_SAFEKEEPERS: 1=safekeeper-1:5454,2=safekeeper-2:5454,3=safekeeper-3:5454
      OGEL_PAGESERVER: pageserver:6400
      OGEL_CONTROL_PLANE: control-plane:8080
      OGEL_API_KEY_FILE: /keys/api.key
      OGEL_AUTH_KEYS: /keys/keys.pub
      OGEL_KEEP_CACHE_S: ${OGEL_KEEP_CACHE_S:-86400}
      OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}
    depends_on:
      control-plane: {condition: service_healthy}
    restart: unless-stopped
    stop_grace_period: 60s
    volumes: ["keys-computes:/keys:ro"]
    healthcheck: {<<: *health, test: ["CMD", "busybox", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7878/readyz"]}

  proxy:
    build: {context: ., target: proxy, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/proxy:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    environment:
      OGEL_CONTROL_PLANE: control-plane:8080
      OGEL_API_KEY_FILE: /keys/api.key
      OGEL_PUBLISHED_ON: ${OGEL_SQL_ADDRESS:-127.0.0.1}
      OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}
    depends_on:
      control-plane: {condition: service_healthy}
    restart: unless-stopped
    stop_grace_period: 30s
    # SQL, and HTTPS: SQL over HTTP and the API.
    ports: ["${OGEL_SQL_ADDRESS:-127.0.0.1}:${OGEL_SQL_PORT:-55432}:55432"]
    volumes: ["proxy:/data", "keys-proxy:/keys:ro"]
    healthcheck: {<<: *health, test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7879/readyz"]}

  # Copies the object store into a second one, which only grows: docker-compose --profile second-store up -d
  copier:
    build: {context: ., target: pageserver, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/pageserver:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    profiles: [second-store]
    entrypoint: ["pageserver", "store", "copier", "--listen-http", "[::]:9899"]
    environment:
      OGEL_REMOTE: file:///objects
      OGEL_SAFEKEEPERS_HTTP: safekeeper-1:7676,safekeeper-2:7676,safekeeper-3:7676
      OGEL_AUTH_TOKEN_FILE: /keys/pageserver.token
      <<: *repository
      OGEL_SECOND_EVERY_S: ${OGEL_SECOND_EVERY_S:-900}
      OGEL_SECOND_VERIFY_DAYS: ${OGEL_SECOND_VERIFY_DAYS:-30}
      OGEL_SECOND_ALLOW_UNLOCKED: ${OGEL_SECOND_ALLOW_UNLOCKED:-false}
      OGEL_SECOND_PRUNE_EVERY_S: ${OGEL_SECOND_PRUNE_EVERY_S:-0}
      OGEL_SECOND_KEEP_DAYS: ${OGEL_SECOND_KEEP_DAYS:-35}
      OGEL_STOP_WITHOUT_COPY_S: ${OGEL_STOP_WITHOUT_COPY_S:-0}
      OGEL_LOG_FORMAT: ${OGEL_LOG_FORMAT:-text}
    depends_on:
      control-plane: {condition: service_healthy}
    restart: unless-stopped
    volumes: ["objects:/objects", "keys-storage:/keys:ro"]
    healthcheck: {<<: *health, test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9899/readyz"]}

  # Restores a backup into empty volumes, before the first start: docs/docker.md#restore-a-backup
  restore:
    build: {context: ., target: ogel, args: {EXTENSIONS: "${OGEL_EXTENSIONS:-}"}}
    image: ${OGEL_IMAGES:-localhost/ogelbase}/ogel:${OGEL_IMAGE_TAG:-latest}
    logging: *logging
    profiles: [restore]
    entrypoint: ["restore-volumes"]
    user: root
    init: true
    environment:
      <<: [*encryption, *repository]
      OGEL_REMOTE: file:///objects
      OGEL_RETENTION_S: ${OGEL_RETENTION_S:-604800}
      OGEL_WAL_MARGIN_S: ${OGEL_WAL_MARGIN_S:-86400}
      OGEL_KEEP_WAL: ${OGEL_KEEP_WAL:-false}
    restart: "no"
    volumes:
      - objects:/objects
      - safekeeper-1:/volumes/safekeeper-1
      - safekeeper-2:/volumes/safekeeper-2
      - safekeeper-3:/volumes/safekeeper-3
      - pageserver:/volumes/pageserver
      - control-plane:/volumes/control-plane
      - keys-control-plane:/volumes/keys

  # Metrics, alert rules and boards; read-only, without a login, on loopback: docker-compose --profile monitoring up -d, then http://127.0.0.1:3000
  prometheus:
    image: prom/prometheus:v3.5.0
    logging: *logging
    profiles: [monitoring]
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=15d"]
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./monitoring/prometheus.yml:/etc/prometheus/prometheus.yml:ro", "./monitoring/rules:/etc/prometheus/rules:ro", "prometheus:/prometheus"]
  grafana:
    image: grafana/grafana:12.0.2
    logging: *logging
    profiles: [monitoring]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["./monitoring/grafana/provisioning:/etc/grafana/provisioning:ro", "./monitoring/grafana/dashboards:/etc/ogelbase/dashboards:ro"]

volumes:
  safekeeper-1:
  safekeeper-2:
  safekeeper-3:
  pageserver:
  control-plane:
  proxy:
  objects:
  keys-storage:
  keys-control-plane:
  keys-computes:
  keys-proxy:
  prometheus:
