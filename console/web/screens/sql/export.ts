// Results from their first row to their last character, in files and cells.
import type { Problem } from "../../api";
import { inPieces, joinPieces } from "../../parts/pieces";
import { quoteName } from "../../parts/quote";
import { saveFile } from "../../parts/save-file";
import type { Cell } from "../../sql";
import type { FileWriter, Row } from "./file";
import type { Result } from "./work";

/** Has the browser keep a file. */
export function save(file: FileWriter): void {
  saveFile(file.end(), `result.${file.format === "json" ? "json" : "csv"}`);
}

export const isCut = (cell: Cell): cell is { cut: string; chars: number } => typeof cell === "object" && cell !== null;

/** Whether a result is held to the last character of its last row. */
export function isWhole({ rows, complete }: Result): boolean {
  return complete?.rows === rows.length && !rows.some((row) => row.some(isCut));
}

/** Only a query can be asked again for the rest: it changes nothing. */
export const isQuery = (sql: string) => /^(\s|--[^\n]*\n|\/\*[^]*?\*\/)*(\(|(select|with|values|table)\b)/i.test(sql);

const asTable = (sql: string, columns: readonly unknown[]) => `(${sql}\n) AS result (${columns.map((_, at) => quoteName(`c${at}`)).join(", ")})`;

/** A column as PostgreSQL sends it to a client. A cast to `text` differs for some types, such as `boolean` and `inet`. */
const asOutput = (column: number) => `CASE WHEN pg_catalog.num_nulls(c${column}) = 0 THEN pg_catalog.format('%s', c${column}) COLLATE "C" END`;

/** One value of a query's result. */
export const wholeCell = (sql: string, columns: readonly unknown[], [row, column]: readonly [number, number]) =>
  inPieces(`SELECT ${asOutput(column)} FROM ${asTable(sql, columns)} OFFSET ${row} LIMIT 1`);

/** All rows of a query, each a list of texts as JSON. */
export const wholeRows = (sql: string, columns: readonly unknown[]) =>
  inPieces(`SELECT to_json(ARRAY[${columns.map((_, at) => asOutput(at)).join(", ")}])::text FROM ${asTable(sql, columns)}`);

/** Puts the answer to `wholeRows` into a file. */
export function writeRows(lines: Parameters<typeof joinPieces>[0], file: FileWriter): Promise<Problem | undefined> {
  return joinPieces(lines, (text) => file.add(JSON.parse(text) as Row));
}
