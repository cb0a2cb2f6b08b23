// SQL sessions on a project: `open`, then `run` any number of times, then `close`. Opening wakes the database.
import { type Answer, type Options, type Problem, post, remove, stream, url } from "./api";
import type { SqlSession, Time } from "./types";

const OPEN_LIMIT_MS = 60_000;

export interface SessionWanted {
  /** Id or name [default: the default branch] */
  branch?: string;
  database?: string;
  role?: string;
  /** Needed where the control plane does not know it. */
  password?: string;
  /** Read-only, as it was then. */
  at?: Time;
  /** If all connections are in use, connect as `pg_monitor`, which sees only statistics. */
  use_reserved?: boolean;
}

export type { SqlSession };

/** PostgreSQL's text of a value; a long one is cut. */
export type Cell = string | null | { cut: string; chars: number };

export interface Notice {
  severity: string;
  message: string;
  detail?: string;
  hint?: string;
}

export interface SqlError extends Notice {
  code: string;
  /** Of the character in the sent text, from 1. */
  position?: number;
  where?: string;
}

/** A line of the answer to what was run; `ready` or `lost` is the last. */
export type Line =
  | { columns: { name: string; type: string }[] }
  | { rows: Cell[][] }
  | { complete: { tag: string; rows: number; shown: number; ms: number } }
  | { notice: Notice }
  | { error: SqlError }
  | { ready: "idle" | "transaction" | "failed" }
  | { lost: string }
  | { problem: Problem };

export function open(project: string, wanted: SessionWanted, options?: Options): Promise<Answer<SqlSession>> {
  return post<SqlSession>(url`/ogel/v1/projects/${project}/sql`, { use_reserved: false, ...wanted }, { limitMs: OPEN_LIMIT_MS, ...options });
}

export function run(session: string, sql: string, maxRows?: number, options?: Options): AsyncGenerator<Line> {
  return stream<Line>(url`/ogel/v1/sql/${session}/run`, { sql, max_rows: maxRows }, options);
}

export const cancel = (session: string) => post<void>(url`/ogel/v1/sql/${session}/cancel`);
export const close = (session: string) => remove<void>(url`/ogel/v1/sql/${session}`);
