// Reads the rows of a table a page at a time, each from the key of the last row on: the thousandth page costs what the first one does.
import { SELECT, quoteName, quoteValue } from "../../parts/quote";
import type { Cell } from "../../sql";
import type { Structure } from "./catalog";

export const PAGE = 200;
/** The server shows 1,024 characters: one more tells that there are more, without reading them all. */
const MOST_CHARS = 1025;
/** The row itself, in SQL: no column has this name. */
const ROW = "ogel_row";

export const OPERATORS = ["=", "≠", "<", "≤", ">", "≥", "begins with", "contains", "is NULL", "is not NULL"] as const;
export type Operator = (typeof OPERATORS)[number];

export interface Filter {
  column: string;
  operator: Operator;
  value: string;
}

export interface Sort {
  column: string;
  isDown: boolean;
}

export interface View {
  filters: Filter[];
  sort?: Sort;
}

/** How a row is found again. */
export type Finding =
  /** By the values of its key, as long as nobody has changed it. */
  | "key"
  /** By its place in the table and all that is in it. */
  | "place"
  /** Not at all: a view has neither. */
  | "none";

export function findingOf({ relation: { kind }, key }: Structure): Finding {
  if (key.length > 0 && kind !== "f") return "key";
  return kind === "r" || kind === "m" ? "place" : "none";
}

export interface Page {
  rows: Row[];
  /** Where the next page begins; none at the end. */
  next?: Cursor;
}

export interface Row {
  /** `ctid`, and a hash of what is in the row. */
  place: string;
  version: string;
  cells: Cell[];
}

/** Rows without a value in the sorted column come last, in an order of their own. */
type Cursor = { after?: Row; isAmongNulls: boolean };

const escapeLike = (value: string) => value.replace(/[\\%_]/g, "\\$&");

export function condition({ column, operator, value }: Filter): string {
  const name = quoteName(column);
  const plain: Partial<Record<Operator, string>> = { "≠": "<>", "≤": "<=", "≥": ">=" };
  switch (operator) {
    case "is NULL":
      return `${name} IS NULL`;
    case "is not NULL":
      return `${name} IS NOT NULL`;
    case "begins with":
      return `${name}::text LIKE ${quoteValue(`${escapeLike(value)}%`)}`;
    case "contains":
      return `${name}::text ILIKE ${quoteValue(`%${escapeLike(value)}%`)}`;
    default:
      return `${name} ${plain[operator] ?? operator} ${quoteValue(value)}`;
  }
}

/** Why a view may read the whole table, or nothing when an index leads to its rows. */
export function slowReason({ filters, sort }: View, { sorted, key, relation }: Structure): string | undefined {
  if (relation.kind === "v" || relation.kind === "f") return undefined;
  const byIndex = ({ operator, column }: Filter) => sorted.has(column) && !["≠", "begins with", "contains", "is not NULL"].includes(operator);
  const isNarrow = filters.some((filter) => filter.operator === "=" && byIndex(filter));
  const unsorted = sort && !sorted.has(sort.column) && !isNarrow && sort.column;
  const unfiltered = filters.length > 0 && !filters.some(byIndex) && filters[0]!.column;
  const column = unsorted || unfiltered;
  if (!column) return undefined;
  return key.includes(column) || sorted.has(column) ? `this filter cannot use the index of ${column}` : `no index begins with ${column}`;
}

export const tableOf = ({ relation: { schema, name } }: Structure) => quoteName(schema, name);

const shownColumns = ({ columns }: Structure) => columns.map(({ name, isLong }) => (isLong ? `left(${quoteName(name)}::text, ${MOST_CHARS})` : quoteName(name)));

/** A restore reuses transaction IDs, so `xmin` alone does not prove that a row is the one that was shown. */
const keyedVersion = (structure: Structure) => `md5(ROW(xmin, ${shownColumns(structure).join(", ")})::text)`;

/** What finds a row and nothing else. With its version, only as long as nobody has changed it. */
export function whereIs(structure: Structure, row: Row, isSame: boolean): string {
  if (findingOf(structure) === "place") {
    const place = `ctid = ${quoteValue(row.place)}`;
    return isSame ? `${place} AND md5(${ROW}::text) = ${quoteValue(row.version)}` : place;
  }
  const key = structure.key.map((name) => {
    const cell = row.cells[structure.columns.findIndex((column) => column.name === name)]!;
    // A key is never long: no index takes it.
    return `${quoteName(name)} = ${quoteValue(typeof cell === "string" ? cell : (cell?.cut ?? null))}`;
  });
  return [...key, ...(isSame ? [`${keyedVersion(structure)} = ${quoteValue(row.version)}`] : [])].join(" AND ");
}

export const asRow = (structure: Structure) => `${tableOf(structure)} AS ${ROW}`;

interface Asked {
  sql: string;
  isAmongNulls: boolean;
}

/** SQL for the rows after a place. `isEditing`: with a hash where there is no key. */
export function pageQuery(structure: Structure, view: View, { after, isAmongNulls }: Cursor, isEditing: boolean, most = PAGE): Asked {
  const finding = findingOf(structure);
  const { columns, key } = structure;
  const version = finding === "key" ? keyedVersion(structure) : isEditing ? `md5(${ROW}::text)` : "''";
  const hidden = finding === "none" ? ["''", "''"] : ["ctid", version];
  const shown = shownColumns(structure);
  const conditions = view.filters.map(condition);
  const { sort } = view;
  const isNullable = sort && !columns.find(({ name }) => name === sort.column)!.isRequired;
  if (sort && isNullable && finding !== "none") conditions.push(`${quoteName(sort.column)} IS ${isAmongNulls ? "" : "NOT "}NULL`);
  const own = finding === "key" ? key.filter((name) => name !== sort?.column).map((name) => quoteName(name)) : finding === "place" ? ["ctid"] : [];
  const order = [...(sort && !isAmongNulls ? [quoteName(sort.column)] : []), ...own];
  if (after) {
    const values = order.map((name) => valueOf(structure, after, name));
    conditions.push(`(${order.join(", ")}) ${sort?.isDown ? "<" : ">"} (${values.join(", ")})`);
  }
  // Rows are stored in the order of their places: to sort by them would read the whole table first.
  const isStored = finding === "place" && (!sort || isAmongNulls) && !sort?.isDown;
  if (isStored && !after) conditions.push("ctid > '(0,0)'");
  const lines = [
    `${SELECT} ${[...hidden, ...shown].join(", ")}`,
    `FROM ${asRow(structure)}`,
    ...(conditions.length > 0 ? [`WHERE ${conditions.join(" AND ")}`] : []),
    ...(order.length > 0 && !isStored ? [`ORDER BY ${order.map((name) => name + (sort?.isDown ? " DESC" : "")).join(", ")}`] : []),
    `LIMIT ${most + 1}`,
  ];
  const sql = lines.join("\n");
  return { sql: isStored ? `SET LOCAL enable_seqscan = off;\n${sql}` : sql, isAmongNulls };
}

/** Of the last row, for the comparison. One that was cut is read again where it is. */
function valueOf(structure: Structure, row: Row, quoted: string): string {
  if (quoted === "ctid") return quoteValue(row.place);
  const cell = row.cells[structure.columns.findIndex(({ name }) => quoteName(name) === quoted)]!;
  if (cell === null || typeof cell === "string") return quoteValue(cell);
  return `(SELECT ${quoted} FROM ${asRow(structure)} WHERE ${whereIs(structure, row, false)})`;
}

export const START: Cursor = { isAmongNulls: false };

/** What an answer means: its rows, and where it goes on. */
export function readPage(structure: Structure, { sort }: View, asked: Asked, found: Cell[][], most = PAGE): Page {
  const rows = found.slice(0, most).map(([place, version, ...cells]) => ({ place: place as string, version: version as string, cells }));
  const isNullable = sort && findingOf(structure) !== "none" && !structure.columns.find(({ name }) => name === sort.column)!.isRequired;
  if (found.length > most) return { rows, next: findingOf(structure) === "none" ? undefined : { after: rows.at(-1), isAmongNulls: asked.isAmongNulls } };
  return { rows, next: isNullable && !asked.isAmongNulls ? { isAmongNulls: true } : undefined };
}
