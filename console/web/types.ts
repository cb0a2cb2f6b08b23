// What the control plane answers. `/api/v2` follows libs/api/src/v2.rs, `/ogel/v1` the other files there. Only fields that the console reads.

/** RFC 3339. */
export type Time = string;
/** An exact decimal, such as "0.0412". */
export type Decimal = string;

export interface Session {
  needs_login: boolean;
  is_logged_in: boolean;
  version: string;
}

// /api/v2

export interface Project {
  id: string;
  name: string;
  region_id: string;
  pg_version: number;
  creation_source: string;
  history_retention_seconds: number;
  default_endpoint_settings: EndpointDefaults;
  settings?: { enable_logical_replication?: boolean };
  created_at: Time;
  updated_at: Time;
}

export interface EndpointDefaults {
  pg_settings?: Record<string, string | number | boolean>;
  autoscaling_limit_min_cu?: number;
  autoscaling_limit_max_cu?: number;
  suspend_timeout_seconds?: number;
}

export interface Branch {
  id: string;
  project_id: string;
  parent_id?: string;
  parent_lsn?: string;
  parent_timestamp?: Time;
  name: string;
  default: boolean;
  protected: boolean;
  expires_at?: Time;
  last_reset_at?: Time;
  created_at: Time;
  updated_at: Time;
}

export interface Endpoint {
  id: string;
  host: string;
  branch_id: string;
  type: "read_write" | "read_only";
  current_state: "active" | "idle";
  autoscaling_limit_min_cu: number;
  autoscaling_limit_max_cu: number;
  suspend_timeout_seconds: number;
  settings: { pg_settings?: Record<string, string | number | boolean> };
  created_at: Time;
}

export interface Role {
  branch_id: string;
  name: string;
  /** Only in answers that make it or change it. */
  password?: string;
  created_at: Time;
  updated_at: Time;
}

export interface Database {
  id: number;
  branch_id: string;
  name: string;
  owner_name: string;
  created_at: Time;
  updated_at: Time;
}

export interface Operation {
  id: string;
  project_id: string;
  branch_id?: string;
  endpoint_id?: string;
  action: string;
  status: string;
  created_at: Time;
  total_duration_ms: number;
}

export interface ConnectionUri {
  connection_uri: string;
  connection_parameters: { database: string; role: string; password: string; host: string; pooler_host: string };
}

/** A project or a branch that was made. */
export interface Created {
  project?: Project;
  branch: Branch;
  endpoints: Endpoint[];
  roles: Role[];
  databases: Database[];
  operations: Operation[];
  connection_uris: ConnectionUri[];
}

export interface Snapshot {
  id: string;
  name: string;
  source_branch_id: string;
  created_at: Time;
  manual: boolean;
}

export interface ListedKey {
  id: number;
  name: string;
  created_at: Time;
  last_used_at?: Time;
  right?: Right;
  /** Ids; none: all. */
  projects?: string[] | null;
}

export type Right = "read" | "branches" | "write" | "all";

// /ogel/v1

export interface Deleted {
  id: string;
  kind: "project" | "branch" | "snapshot";
  name: string;
  project: string;
  deleted_at: Time;
  kept_until: Time;
  size_bytes: number | null;
}

export interface AllDeleted {
  deleted: Deleted[];
  keep_s: number;
}

export interface Undeleted {
  name: string;
  was: string | null;
}

export type Level = "cold" | "warm" | "hot" | "persistent";

/** How long something stays awake, or asleep, if nobody comes. */
export interface Outlook {
  until: Time;
  because: string;
}

/** A database that cannot be woken. */
export interface Trouble {
  since: Time;
  reason: string;
  /** What to do, as half a sentence. */
  next: string;
}

/** There is a newer release of PostgreSQL than the one that runs. */
export interface Newer {
  running: string;
  newest: string;
  /** Its day. */
  released: string;
  /** Security holes that were closed since. */
  security_fixes: number;
}

export interface OverviewProject {
  id: string;
  name: string;
  branches: number;
  state: "awake" | "asleep";
  /** The end of a sentence that begins with "because". */
  reason: string;
  since: Time;
  trouble?: Trouble;
  outlook?: Outlook;
  level: Level;
  size_bytes?: number;
  used_at?: Time;
  cost: Decimal;
  /** Of each of the last 168 hours, the oldest first. */
  awake_minutes: number[];
}

export interface OverviewPage {
  projects: OverviewProject[];
  currency: string;
  postgres?: Newer | null;
  next?: string;
}

export interface Why {
  endpoint: string;
  branch: string;
  is_awake: boolean;
  /** The end of a sentence that begins with "because". */
  reason: string;
  since: Time;
  /** None: never. */
  sleeps_after_s?: number;
  outlook?: Outlook;
  /** What keeps it awake at this moment: the end of a sentence that begins with "because". */
  busy?: string;
  /** It was stopped on purpose: whoever connects is refused. */
  is_off?: boolean;
  trouble?: Trouble;
}

/** An endpoint that only reads. */
export interface Replica {
  id: string;
  branch_id: string;
  branch: string;
  kind: "follow" | "moment";
  is_awake: boolean;
  /** Of one that follows and is awake. `held_by` is the query that replay waits for. */
  lag: { bytes: number; seconds: number; held_by?: string } | null;
  trouble?: Trouble;
}

export interface BranchEndpoint {
  id: string;
  is_read_only: boolean;
  is_awake: boolean;
  reason: string;
  since: Time;
  trouble?: Trouble;
}

/** A branch with what its storage knows. */
export interface StoredBranch {
  id: string;
  name: string;
  parent?: string;
  parent_time?: Time;
  created_at: Time;
  is_default: boolean;
  is_protected: boolean;
  expires_at?: Time;
  size_bytes?: number;
  own_bytes?: number;
  endpoints: BranchEndpoint[];
}

export interface Wal {
  from: Time;
  to: Time;
  kept_from?: Time;
  points: { at: Time; lsn: string; bytes: number }[];
  /** Moments before much was deleted. */
  losses: { at: Time; text: string }[];
}

export interface LogEntry {
  id: string;
  at: Time;
  /** In the words of `/api/v2`. */
  action: string;
  /** Name of the key that asked for it; none for what is done by itself. */
  by?: string;
  project: string;
  /** None when it is gone; then it may have a former one. */
  project_name?: string;
  former_project_name?: string;
  branch?: string;
  branch_name?: string;
  former_branch_name?: string;
  endpoint?: string;
  ms: number;
}

/** What a compute may hold in memory. */
export interface Tier {
  endpoint: string;
  /** Its name. */
  branch: string;
  /** Now: one that sleeps is cold. */
  level: Level;
  /** When it is awake. */
  awake_level: Level;
  since: Time;
  because: string;
  /** It was set, and does not change by itself. */
  is_set: boolean;
  /** What it would be by its use, where that is something else. */
  proposed?: Level;
  file_cache_mb: number;
  /** What it gets of busy processors beside a persistent one. */
  cpu_percent?: number;
}

/** How this month stands beside the limits. */
export interface Budget {
  stage: "none" | "within" | "near" | "beyond" | "stopped";
  awake_hours: number;
  cost: Decimal;
  currency: string;
  because: string;
}

/** Nothing bounds what is left out. */
export interface Limits {
  branches?: number;
  computes_awake?: number;
  clients?: number;
  addresses?: string[];
  /** In a month, as is the cost. */
  awake_hours?: number;
  cost?: Decimal;
  /** Beyond them nobody is let in until the next month. */
  stops?: boolean;
}

export interface UsageLine {
  day: string;
  project: string;
  /** None when it is gone; then it may have a former one. */
  project_name?: string;
  former_project_name?: string;
  branch: string;
  former_branch_name?: string;
  meter: string;
  amount: number;
  cost: Decimal;
}

export interface Usage {
  from: Time;
  to: Time;
  currency: string;
  cost: Decimal;
  forecast?: Decimal;
  deleted_bytes?: number;
  lines: UsageLine[];
}

export interface Drill {
  id: string;
  /** PROJECT/BRANCH */
  name: string;
  at: Time;
  began_at: Time;
  /** Missing while it runs. */
  ended_at?: Time;
  dumped_bytes: number;
  /** Missing when it has passed. */
  problem?: string;
}

export interface KnownHost {
  address: string;
  state: "answers" | "silent" | "lost";
  computes: number;
}

export type SeriesName =
  | "cpu_percent"
  | "memory_bytes"
  | "clients"
  | "clients_max"
  | "transactions_per_s"
  | "rollbacks_per_s"
  | "cache_hit_percent"
  | "rows_per_s"
  | "deadlocks"
  | "size_bytes"
  | "awake";

export interface Series {
  step_s: number;
  from: Time;
  /** null where it slept, or nothing is known; `awake` is the part of the time, 0 to 1. */
  values: Partial<Record<SeriesName, (number | null)[]>>;
  marks: { at: Time; text: string }[];
}
