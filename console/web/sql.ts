// SQL sessions on a project: `open`, then `run` any number of times, then `close`. Opening wakes the database.
import { type Answer, type Options, type Problem, SAFE, post, remove, stream, url } from "./api";
import type { SqlSession, SqlStatements, Time } from "./types";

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
  return post<SqlSession>(url`/ogel/v1/projects/${project}/sql`, { use_reserved: false, ...wanted }, { limitMs: OPEN_LIMIT_MS, ...SAFE, ...options });
}

/** Unless `options` say otherwise, the SQL must commit no change. */
export function run(session: string, sql: string, maxRows?: number, options?: Options): AsyncGenerator<Line> {
  return stream<Line>(url`/ogel/v1/sql/${session}/run`, { sql, max_rows: maxRows }, { ...SAFE, ...options });
}

export const cancel = (session: string) => post<void>(url`/ogel/v1/sql/${session}/cancel`, undefined, SAFE);
export const close = (session: string) => remove<void>(url`/ogel/v1/sql/${session}`, SAFE);

/** Finds the statements of a text with the server's lexer. Wakes no compute. */
export const split = (project: string, sql: string) => post<SqlStatements>(url`/ogel/v1/projects/${project}/sql/split`, { sql }, SAFE);
