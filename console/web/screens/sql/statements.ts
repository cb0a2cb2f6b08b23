// Where statements begin and end, as the server's lexer finds them.
import type { Answer } from "../../api";
import { split } from "../../sql";

export interface Span {
  from: number;
  to: number;
}

/** A statement without its semicolon. */
export interface Part extends Span {
  sql: string;
  /** Its tokens, separated by spaces, with `?` for what is quoted. The rest of a text that cannot be split has none. */
  outline?: string;
}

export async function statements(project: string, text: string): Promise<Answer<Part[]>> {
  const { value, problem } = await split(project, text);
  return problem
    ? { problem }
    : { value: value.statements.map((one) => ({ ...one, sql: text.slice(one.from, one.to) })) };
}

/** The one at a place, else the last one before it, else the first. */
export function statementAt(all: readonly Part[], at: number): Part | undefined {
  return all.find(({ from, to }) => from <= at && at <= to + 1) ?? all.findLast(({ to }) => to < at) ?? all[0];
}

/** PostgreSQL counts characters from 1; an editor counts a character beyond U+FFFF as two. */
export function offsetOf(text: string, position: number): number {
  let at = 0;
  for (let count = 1; count < position && at < text.length; count += 1) at += text.codePointAt(at)! > 0xffff ? 2 : 1;
  return at;
}
