// Where statements begin and end, as the editor's grammar has it.
import { PostgreSQL } from "@codemirror/lang-sql";
import { words } from "./losses";

export interface Span {
  from: number;
  to: number;
}

/** Reading a longer text would stop the page for a second. */
const MOST_CHARS = 500_000;

/** The statements of a text, without the semicolons at their ends; none when it is too long. */
export function statements(text: string): Span[] {
  const spans: Span[] = [];
  if (text.length > MOST_CHARS) return spans;
  for (let node = PostgreSQL.language.parser.parse(text).topNode.firstChild; node; node = node.nextSibling) {
    if (node.name !== "Statement") continue;
    const end = node.lastChild?.name === ";" ? node.lastChild.from : node.to;
    if (text.slice(node.from, end).trim() !== "") spans.push({ from: node.from, to: end });
  }
  return spans;
}

/** The one at a place, else the last one before it, else the first. */
export function statementAt(text: string, at: number): Span | undefined {
  const all = statements(text);
  return all.find(({ from, to }) => from <= at && at <= to + 1) ?? all.findLast(({ to }) => to < at) ?? all[0];
}

/** A statement's own words, without those of the queries in it. */
function ownWords(sql: string): string {
  for (let text = words(sql); ;) {
    const shorter = text.replace(/\([^()]*\)/g, " x ");
    if (shorter === text) return text;
    text = shorter;
  }
}

/** Neither `SELECT … FOR UPDATE` nor `ON CONFLICT DO UPDATE`. */
const CHANGES = /^(x\s+)*(WITH\b.*\s(?<!\b(FOR|KEY|DO)\s+))?(DELETE\s+FROM|UPDATE)\b/is;

/** The first statement that changes every row of a table, and is committed at once. */
export function changesAll(parts: readonly string[]): string | undefined {
  for (const part of parts) {
    const text = ownWords(part);
    if (/^(x\s+)*(BEGIN|START)\b/i.test(text)) return undefined;
    if (CHANGES.test(text) && !/\bWHERE\b/i.test(text)) return part;
  }
}

/** PostgreSQL counts characters from 1; an editor counts a character beyond U+FFFF as two. */
export function offsetOf(text: string, position: number): number {
  let at = 0;
  for (let count = 1; count < position && at < text.length; count += 1) at += text.codePointAt(at)! > 0xffff ? 2 : 1;
  return at;
}
