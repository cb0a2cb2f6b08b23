import { aside } from "./aside";
import { readPlan } from "./plan";
import { type Ended, type Item, type Running, asItem, change, workOf } from "./work";

const UNDEFINED_PARAMETER = "42P02";
const GENERIC = { severity: "NOTICE", message: "The statement has parameters, so it was not run. This is its generic plan" };

/** Shows how PostgreSQL carries one statement out. When that is measured it runs, and what it changes is taken back. */
export async function explain(tab: string, running: Running, isMeasured: boolean): Promise<Ended> {
  const ended = await explainWith(tab, running, isMeasured ? "EXPLAIN (ANALYZE, BUFFERS)\n" : "EXPLAIN\n", []);
  if (ended.error?.code !== UNDEFINED_PARAMETER) return ended;
  return explainWith(tab, running, "EXPLAIN (GENERIC_PLAN)\n", [{ kind: "notice", notice: GENERIC }]);
}

async function explainWith(tab: string, running: Running, prefix: string, items: Item[]): Promise<Ended> {
  const began = performance.now();
  const lines: string[] = [];
  const ended: Ended = { ms: 0 };
  const work = workOf(tab);
  change(work, { items, more: 0, origin: undefined });
  for await (const line of aside(tab, { ...running, sql: prefix + running.sql }, { isReadOnly: false })) {
    if ("rows" in line) lines.push(...line.rows.map(([cell]) => (typeof cell === "string" ? cell : `${cell?.cut}…`)));
    else if ("notice" in line) items.push({ kind: "notice", notice: line.notice });
    else if ("error" in line) {
      ended.error = { ...line.error, position: line.error.position && Math.max(1, line.error.position - prefix.length) };
      items.push(asItem(tab, began, { kind: "error", error: ended.error }));
    } else if ("problem" in line || "lost" in line) {
      ended.problem = "problem" in line ? line.problem : { status: 0, code: "LOST", message: line.lost };
      items.push(asItem(tab, began, { kind: "problem", what: "It could not be explained", problem: ended.problem }));
    }
  }
  const plan = ended.error || ended.problem ? undefined : readPlan(lines);
  if (plan) items.unshift({ kind: "plan", plan });
  change(work, { items: [...items], origin: work.value.session });
  return { ...ended, ms: performance.now() - began };
}
