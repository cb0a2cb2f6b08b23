// The Railway project: three safekeepers, the pageservers, the control plane, a compute host, the proxy, and optionally
// the backup service. Run .railway/deploy to apply it; see docs/railway.md.
// Every service listens on [::], because private networks may be IPv6 only, and serves its health check on $PORT.
import { defineRailway, image, preserve, project, service, volume } from "railway/iac";

type Service = ReturnType<typeof service>;

/** What .railway/deploy passes in. */
type Settings = {
  image: string;
  region: string;
  pageservers: number;
  backups: boolean;
  /** Values by variable name, and keys by their file name in `ogel keys platform`. A missing value is preserved. */
  values: Record<string, string>;
  /** The same for the services that do not exist yet, if `values` lacks them. */
  valuesForNew?: Record<string, string>;
  /** Our resources that exist on Railway, as `railway config plan --json` reports them. */
  live: (Partial<Service> & { name: string; config?: { sizeMB?: number } })[];
  /** If set, all other services keep their live configuration, so that only this one restarts. */
  only?: string;
  /** Set if Railway refuses the partial, because an earlier release has claimed the whole project. */
  ownsWholeProject?: boolean;
};
/** A variable's value, or a function that finds it for a new or an existing service. */
type Variable = string | ((isNew: boolean) => string | undefined);

if (!process.env.OGEL_RAILWAY_SETTINGS) {
  throw new Error("run .railway/deploy instead: applying this file directly would restart all safekeepers at once");
}
const settings: Settings = JSON.parse(process.env.OGEL_RAILWAY_SETTINGS);
const { region, values, valuesForNew } = settings;

// A partial leaves the project's other services alone, so that applications can share its private network.
export const partial = settings.ownsWholeProject ? undefined : "ogelbase";

const NODES = [1, 2, 3];
const PAGESERVER_VOLUME_MB = 5000;
// A service with a volume cannot have replicas, so each pageserver is a service.
const PAGESERVERS = Array.from({ length: settings.pageservers }, (_, index) => (index ? `pageserver-${index + 1}` : "pageserver"));
const address = (name: string, port: number) => `${name}.railway.internal:${port}`;
const safekeepers = (port: number) => NODES.map((node) => address(`safekeeper-${node}`, port)).join(",");
const safekeepersById = NODES.map((node) => `${node}=${address(`safekeeper-${node}`, 5454)}`).join(",");
// Railway substitutes the value.
const reference = (name: string, variable: string) => `\${{${name}.${variable}}}`;

const value = (name: string) => (isNew: boolean) => values[name] ?? (isNew ? valuesForNew?.[name] : undefined);
const configurable = (...names: string[]) => Object.fromEntries(names.map((name) => [name, value(name)]));
const store = (prefix: string) =>
  configurable(...["REMOTE", "S3_ENDPOINT", "S3_REGION", "S3_ACCESS_KEY_ID", "S3_SECRET_ACCESS_KEY"].map((name) => prefix + name));
const live = (name: string) => settings.live.find((resource) => resource.name === name);
const liveVolumeMB = (name: string) => live(`${name}-data`)?.config?.sizeMB;
// A volume cannot shrink, and an operator may have enlarged it.
const volumeMB = (name: string, leastMB: number) => Math.max(leastMB, liveVolumeMB(name) ?? 0);

/** A service and its volume. */
function define(
  name: string,
  own: { start: string; port: number; drainingSeconds?: number; volumeMB?: number; tcp?: number[]; env: Record<string, Variable> },
) {
  const current = live(name);
  const isHeld = settings.only !== undefined && settings.only !== name;
  if (isHeld && !current) return [];
  // An apply deletes undeclared variables, so declare all that exist. Preserving one that does not exist can fail.
  const preserved = Object.fromEntries(Object.keys(current?.variables ?? {}).map((variable) => [variable, preserve()]));
  const resolved = Object.entries(own.env).flatMap(([variable, source]) => {
    const text = typeof source === "string" ? source : source(!current);
    return text === undefined ? [] : [[variable, text] as const];
  });
  const sizeMB = isHeld ? liveVolumeMB(name) : volumeMB(name, own.volumeMB ?? 0);
  const volumes = own.volumeMB ? [volume(`${name}-data`, { region, sizeMB })] : [];
  const wanted = service(name, {
    source: image(settings.image),
    healthcheck: "/readyz",
    healthcheckTimeout: 120,
    replicas: { [region]: 1 },
    // Declare no default value, such as `sleepApplication: false`. Railway reports defaults as null, so every plan would
    // contain a change and restart the service.
    deploy: {
      startCommand: own.start,
      // Railway checks health only during a deployment. A process that cannot continue exits, and must be restarted.
      restartPolicyType: "ALWAYS",
      drainingSeconds: own.drainingSeconds ?? 30,
      ...(own.volumeMB && { requiredMountPath: "/data" }),
    },
    ...(own.volumeMB && { volumeMounts: { "/data": volumes[0] } }),
    ...(own.tcp && { tcp: own.tcp }),
    // The services start as root: volumes belong to root, and the host runs each tenant's computes as a separate user.
    env: { ...preserved, PORT: String(own.port), RAILWAY_RUN_UID: "0", OGEL_LOG_FORMAT: "json", ...Object.fromEntries(resolved) },
  });
  if (!isHeld || !current) return [wanted, ...volumes];
  // The plan's JSON omits volume attachments, so only these fields can be taken from it.
  const fields = (["source", "build", "deploy", "networking"] as const).map((field) => [field, current[field] ?? undefined]);
  return [{ ...wanted, ...Object.fromEntries(fields), variables: preserved } as Service, ...volumes];
}

export default defineRailway(() => {
  // The image's user `ogel`.
  const unprivileged = { OGEL_RUN_AS: "10001" };
  const bucket = store("OGEL_");
  // The backup service needs no key.
  const encryption = configurable("OGEL_KEY", "OGEL_OLD_KEY", "OGEL_ENCRYPTION");

  const safekeeperServices = NODES.flatMap((node) =>
    define(`safekeeper-${node}`, {
      start: "safekeeper --data-dir /data --listen-pg [::]:5454 --listen-http [::]:7676",
      port: 7676,
      volumeMB: 5000,
      env: {
        OGEL_NODE_ID: String(node),
        OGEL_PEERS: safekeepersById,
        OGEL_AUTH_KEYS: value("storage/keys.pub"),
        OGEL_AUTH_TOKEN: value("storage/safekeeper.token"),
        ...unprivileged,
        ...bucket,
        ...encryption,
      },
    }),
  );

  const pageservers = PAGESERVERS.flatMap((name, index) =>
    define(name, {
      start:
        "pageserver --data-dir /data --listen-pg [::]:6400 --listen-http [::]:9898 --template /usr/local/share/ogel/template.tar.zst,/usr/local/share/ogel/template-18.tar.zst",
      port: 9898,
      volumeMB: PAGESERVER_VOLUME_MB,
      env: {
        OGEL_NODE_ID: String(index + 1),
        OGEL_SAFEKEEPERS: safekeepers(5454),
        // The rest of the volume is for compaction. Evicted layers are read from the bucket, which charges per request.
        OGEL_DISK_BUDGET_MB: String(Math.round(0.7 * volumeMB(name, PAGESERVER_VOLUME_MB))),
        OGEL_DISK_FREE_MB: "512",
        OGEL_AUTH_KEYS: value("storage/keys.pub"),
        OGEL_AUTH_TOKEN: value("storage/pageserver.token"),
        ...unprivileged,
        ...bucket,
        ...encryption,
      },
    }),
  );

  const copier = define("copier", {
    start: "pageserver store copier --listen-http [::]:9899",
    port: 9899,
    env: {
      OGEL_SAFEKEEPERS_HTTP: safekeepers(7676),
      OGEL_AUTH_TOKEN: value("storage/pageserver.token"),
      ...bucket,
      ...store("OGEL_SECOND_"),
      ...configurable("OGEL_SECOND_EVERY_S", "OGEL_SECOND_VERIFY_DAYS", "OGEL_SECOND_ALLOW_UNLOCKED"),
      ...configurable("OGEL_SECOND_PRUNE_EVERY_S", "OGEL_SECOND_KEEP_DAYS", "OGEL_STOP_WITHOUT_COPY_S"),
    },
  });

  const controlPlane = define("control-plane", {
    start: "control-plane --data-dir /data --http-listen [::]:8080",
    port: 8080,
    volumeMB: 1000,
    env: {
      OGEL_SAFEKEEPERS_HTTP: safekeepers(7676),
      OGEL_PAGESERVER_HTTP: PAGESERVERS.map((name) => address(name, 9898)).join(","),
      OGEL_PROXY: `${reference("proxy", "RAILWAY_TCP_PROXY_DOMAIN")}:${reference("proxy", "RAILWAY_TCP_PROXY_PORT")}`,
      OGEL_PROXY_HTTP: address("proxy", 7879),
      ...(settings.backups && { OGEL_BACKUP_HTTP: address("copier", 9899) }),
      OGEL_PUBLISHED_ON: "0.0.0.0",
      OGEL_MAIN: "00000000000000000000000000000001/00000000000000000000000000000001",
      OGEL_MAIN_SLEEPS_AFTER_S: "900",
      OGEL_PG_VERSION: "18",
      OGEL_PASSWORD: value("password"),
      OGEL_AUTH_SIGNING_KEY: value("control-plane/key"),
      OGEL_AUTH_TOKEN: value("control-plane/admin.token"),
      OGEL_API_KEYS: value("control-plane/api-keys"),
      // With a project token, the control plane stops the idle host, and starts it when a client connects.
      OGEL_RAILWAY_SERVICE: reference("computes", "RAILWAY_SERVICE_ID"),
      ...configurable("OGEL_RAILWAY_TOKEN", "OGEL_HOSTS_STOP_AFTER_S"),
      ...unprivileged,
      ...bucket,
      ...encryption,
    },
  });

  const computes = define("computes", {
    start:
      "compute host --data-dir /data/host --http-listen [::]:7878 --pg-prefix /opt/ogel/pgsql,/opt/ogel/pgsql-18 --ext-dir /usr/local/lib/ogel,/usr/local/lib/ogel/18",
    port: 7878,
    drainingSeconds: 60,
    env: {
      OGEL_SAFEKEEPERS: safekeepersById,
      OGEL_PAGESERVER: address("pageserver", 6400),
      OGEL_CONTROL_PLANE: address("control-plane", 8080),
      OGEL_AUTH_KEYS: value("computes/keys.pub"),
      OGEL_API_KEY: value("computes/api.key"),
    },
  });

  const proxy = define("proxy", {
    start: "proxy --data-dir /data --sql-listen [::]:5432 --http-listen [::]:7879",
    port: 7879,
    tcp: [5432],
    env: {
      OGEL_CONTROL_PLANE: address("control-plane", 8080),
      OGEL_API_KEY: value("proxy/api.key"),
      // A volume would also keep the certificate, but Railway would then stop the old proxy before it starts the new one.
      ...configurable("OGEL_TLS_PEM"),
      ...unprivileged,
    },
  });

  // .railway/deploy updates the services in this order.
  return project("ogelbase", {
    resources: [...safekeeperServices, ...pageservers, ...(settings.backups ? copier : []), ...controlPlane, ...computes, ...proxy],
  });
});
