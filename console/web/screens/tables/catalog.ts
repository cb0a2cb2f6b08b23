// What PostgreSQL's catalog says of tables.
import type { Problem } from "../../api";
import type { Result } from "../../parts/database";
import { SELECT, quoteName, quoteValue } from "../../parts/quote";

export type Kind = "r" | "p" | "v" | "m" | "f";

export const KIND: Record<Kind, string> = { r: "table", p: "partitioned table", v: "view", m: "materialized view", f: "foreign table" };

export interface Relation {
  schema: string;
  name: string;
  kind: Kind;
  /** As PostgreSQL's planner has it; none when it has never looked. */
  rows?: number;
  /** With its indexes and long values. */
  bytes?: number;
  comment?: string;
}

const RELATION = `n.nspname, c.relname, c.relkind, CASE WHEN c.relkind <> 'v' AND c.reltuples >= 0 THEN c.reltuples::bigint END,
  CASE WHEN c.relkind IN ('r', 'm') THEN pg_total_relation_size(c.oid) END, obj_description(c.oid, 'pg_class')
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace`;

export const RELATIONS = `${SELECT} ${RELATION}
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND n.nspname <> 'information_schema' AND n.nspname !~ '^pg_'
  ORDER BY n.nspname <> 'public', 1, 2`;

const text = (cell: Result["rows"][number][number] | undefined) => (cell === null || cell === undefined ? undefined : typeof cell === "string" ? cell : `${cell.cut}…`);
const number = (cell: Result["rows"][number][number] | undefined) => (typeof cell === "string" ? Number(cell) : undefined);

export function readRelation([schema, name, kind, rows, bytes, comment]: Result["rows"][number]): Relation {
  return { schema: text(schema)!, name: text(name)!, kind: text(kind) as Kind, rows: number(rows), bytes: number(bytes), comment: text(comment) };
}

export interface Column {
  name: string;
  type: string;
  isRequired: boolean;
  /** What it gets when nothing is given, or how it is computed. */
  value?: string;
  /** PostgreSQL writes it itself. */
  isComputed: boolean;
  /** It is computed of other columns, and takes no value at all. */
  isGenerated: boolean;
  /** Its values may be too long to be read for a list. */
  isLong: boolean;
  comment?: string;
}

export interface Index {
  name: string;
  definition: string;
  isPrimary: boolean;
  bytes?: number;
  scans?: number;
  isValid: boolean;
}

export interface Structure {
  /** Differs after the table was replaced, or its columns or keys were changed. */
  version: string;
  relation: Relation;
  columns: Column[];
  indexes: Index[];
  constraints: { name: string; definition: string }[];
  /** Columns that tell one row from all others; none when nothing does. */
  key: string[];
  /** Those by which an index is sorted. */
  sorted: Set<string>;
}

const asRegclass = (schema: string, name: string) => `${quoteValue(quoteName(schema, name))}::regclass`;

/** The query for a table's `version`. After a statement on the table, in the same transaction, it describes what that statement saw. */
export function versionOf({ schema, name }: Pick<Relation, "schema" | "name">): string {
  const table = asRegclass(schema, name);
  return `${SELECT} md5(concat(${table}::oid,
    ARRAY(SELECT ROW(attnum, attname, atttypid, atttypmod, attnotnull)::text FROM pg_attribute WHERE attrelid = ${table} AND attnum > 0 ORDER BY attnum),
    ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = ${table} AND indisunique AND indisvalid ORDER BY 1)))`;
}

const TABLE_CHANGED: Problem = { status: 0, code: "TABLE_CHANGED", message: "the table was altered or replaced after it was opened: discard your changes to load it again" };

/** Checks results whose last is that of `versionOf`. */
export const checkVersion = ({ version }: Structure, results: Result[]) => (results.at(-1)?.rows[0]?.[0] === version ? undefined : TABLE_CHANGED);

export function structureOf(schema: string, name: string): string {
  const table = asRegclass(schema, name);
  return `${versionOf({ schema, name })};
${SELECT} ${RELATION} WHERE c.oid = ${table};
${SELECT} a.attname, format_type(a.atttypid, a.atttypmod), a.attnotnull, pg_get_expr(d.adbin, d.adrelid), a.attidentity, a.attgenerated,
    a.attlen = -1 AND a.atttypid NOT IN ('bpchar'::regtype, 'numeric'::regtype), col_description(a.attrelid, a.attnum)
  FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
  WHERE a.attrelid = ${table} AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum;
${SELECT} c.relname, pg_get_indexdef(c.oid), i.indisprimary, CASE WHEN c.relkind = 'i' THEN pg_relation_size(c.oid) END, pg_stat_get_numscans(c.oid), i.indisvalid
  FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid WHERE i.indrelid = ${table} ORDER BY i.indisprimary DESC, 1;
${SELECT} i.indexrelid, a.attname, i.indisunique AND i.indexprs IS NULL, a.attnotnull
  FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_am m ON m.oid = c.relam,
    unnest(i.indkey) WITH ORDINALITY AS k (number, place) LEFT JOIN pg_attribute a ON a.attrelid = ${table} AND a.attnum = k.number AND k.number > 0
  WHERE i.indrelid = ${table} AND i.indisvalid AND i.indpred IS NULL AND m.amname = 'btree' AND k.place <= i.indnkeyatts
  ORDER BY i.indisprimary DESC, i.indexrelid, k.place;
${SELECT} conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = ${table} AND contype <> 'n' ORDER BY contype <> 'p', contype, conname`;
}

const isTrue = (cell: unknown) => cell === "t" || cell === "true";

export function readStructure([version, relation, columns, indexes, keys, constraints]: Result[]): Structure {
  const byIndex = Map.groupBy(keys!.rows, ([index]) => index as string);
  const isKey = (rows: Result["rows"]) => rows.every(([, name, isUnique, isRequired]) => name !== null && isTrue(isUnique) && isTrue(isRequired));
  const all = [...byIndex.values()];
  return {
    version: text(version!.rows[0]![0])!,
    relation: readRelation(relation!.rows[0]!),
    columns: columns!.rows.map(([name, type, isRequired, value, identity, generated, isLong, comment]) => ({
      name: text(name)!,
      type: text(type)!,
      isRequired: isTrue(isRequired),
      value: identity ? "the next number" : text(value),
      isComputed: identity === "a" || generated !== "",
      isGenerated: generated !== "",
      isLong: isTrue(isLong),
      comment: text(comment),
    })),
    indexes: indexes!.rows.map(([name, definition, isPrimary, bytes, scans, isValid]) => ({
      name: text(name)!,
      definition: text(definition)!.replace(/^.* USING /, ""),
      isPrimary: isTrue(isPrimary),
      bytes: number(bytes),
      scans: number(scans),
      isValid: isTrue(isValid),
    })),
    constraints: constraints!.rows.map(([name, definition]) => ({ name: text(name)!, definition: text(definition)! })),
    key: all.find(isKey)?.map(([, name]) => name as string) ?? [],
    sorted: new Set(all.flatMap(([first]) => (first![1] === null ? [] : [first![1] as string]))),
  };
}
