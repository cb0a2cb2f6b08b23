// Statements as pg_stat_statements counts them.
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
