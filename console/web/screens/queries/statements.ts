// Statements as pg_stat_statements counts them, and those that run now.
import type { Result } from "../../parts/database";
import { SELECT, quoteValue } from "../../parts/quote";

/** Not every role may see which libraries are loaded, but each sees the settings that this one brings. */
export const EXTENSION = `${SELECT} (SELECT quote_ident(n.nspname) FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace WHERE e.extname = 'pg_stat_statements'),
  EXISTS (SELECT FROM pg_settings WHERE name = 'pg_stat_statements.max'), (SELECT setting FROM pg_settings WHERE name = 'shared_preload_libraries')`;

export interface Extension {
  /** Quoted; none before it is created. */
  schema?: string;
  isLoaded: boolean;
  /** Those that somebody has asked for: `ogel` is loaded in any case. */
  libraries: string[];
}

export function readExtension([found]: Result[]): Extension {
  const [schema, isLoaded, libraries] = found!.rows[0]!.map((cell) => (typeof cell === "string" ? cell : undefined));
  const names = (libraries ?? "").split(",").map((name) => name.trim());
  return { schema, isLoaded: isLoaded === "t", libraries: names.filter((name) => name !== "" && name !== "ogel") };
}

const OWN = "dbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

/** Whoever runs it does not matter: what is the same statement counts as one. */
export const countedIn = (schema: string) => `${SELECT} queryid, min(query), sum(calls), sum(total_exec_time), sum(rows), sum(shared_blks_read), sum(shared_blks_hit)
  FROM ${schema}.pg_stat_statements WHERE ${OWN} AND queryid IS NOT NULL GROUP BY queryid ORDER BY 4 DESC`;

export const textOf = (schema: string, id: string) => `${SELECT} min(query) FROM ${schema}.pg_stat_statements WHERE ${OWN} AND queryid = ${quoteValue(id)}`;

export interface Counted {
  id: string;
  /** Its beginning, when it is long. */
  text: string;
  isCut: boolean;
  calls: number;
  ms: number;
  rows: number;
  /** Pages that were not in PostgreSQL's memory, and that were. */
  misses: number;
  hits: number;
}

export function readCounted([found]: Result[]): Counted[] {
  return found!.rows.map(([id, text, ...numbers]) => {
    const [calls, ms, rows, misses, hits] = numbers.map(Number) as [number, number, number, number, number];
    const isCut = typeof text === "object" && text !== null;
    return { id: id as string, text: isCut ? text.cut : (text as string), isCut, calls, ms, rows, misses, hits };
  });
}

export const RUNNING = `${SELECT} pid, usename, application_name, state, extract(epoch FROM clock_timestamp() - CASE WHEN state = 'active' THEN query_start ELSE xact_start END) * 1000,
    CASE WHEN state = 'active' THEN wait_event_type || ': ' || wait_event END, array_to_string(pg_blocking_pids(pid), ', '), query, query_start
  FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid() AND backend_type = 'client backend' AND state <> 'idle' ORDER BY 5 DESC NULLS LAST`;

export interface Running {
  pid: string;
  role: string;
  application: string;
  /** It does nothing, but its transaction is open. */
  isIdle: boolean;
  ms: number;
  waitsFor?: string;
  blockedBy?: string;
  text: string;
  startedAt: string;
}

export function readRunning([found]: Result[]): Running[] {
  return found!.rows.map((row) => {
    const [pid, role, application, state, ms, waitsFor, blockedBy, text, startedAt] = row.map((cell) => (typeof cell === "object" ? (cell?.cut ?? "") : cell));
    return {
      pid: pid!, role: role!, application: application!, isIdle: state !== "active", ms: Number(ms), waitsFor: waitsFor || undefined,
      blockedBy: blockedBy || undefined, text: text!, startedAt: startedAt!,
    };
  });
}

/** Stops a statement, or ends a connection that holds a transaction open; nothing that has begun meanwhile under the same number. */
export function stopping({ pid, isIdle, startedAt }: Running): string {
  const how = isIdle ? "pg_terminate_backend" : "pg_cancel_backend";
  return `${SELECT} ${how}(pid) FROM pg_stat_activity WHERE pid = ${quoteValue(pid)} AND query_start = ${quoteValue(startedAt)}`;
}
