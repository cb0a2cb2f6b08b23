// Adds the question for a mark to each transaction of a text, so that the transaction can be reverted.
import { ASK_MARK } from "../../parts/mark";
import type { MarkPoint } from "./losses";
import { offsetOf } from "./statements";

/** The text to send, and a function that converts the position of an error in it to one in `sql`. */
export function withMarks(sql: string, points: readonly MarkPoint[]) {
  const insertions = points.map(({ commit }) =>
    commit ? { at: commit.from, text: `${ASK_MARK};` } : { at: sql.length, text: `\n;${ASK_MARK}` },
  );
  const pieces = insertions.map(({ at, text }, index) => sql.slice(insertions[index - 1]?.at ?? 0, at) + text);
  const sent = pieces.join("") + sql.slice(insertions.at(-1)?.at ?? 0);
  const originalPosition = (position: number) => {
    let offset = offsetOf(sent, position);
    for (const { at, text } of insertions) if (offset > at) offset = Math.max(at, offset - text.length);
    return [...sql.slice(0, offset)].length + 1;
  };
  return { sent, originalPosition };
}
