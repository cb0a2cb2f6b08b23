// Reads what EXPLAIN says. Its text comes a line a row; as JSON it would be one long cell, which is cut.

export interface Step {
  /** What is done, as "Seq Scan on orders". */
  name: string;
  /** Why it is there, as "InitPlan 1" or "CTE recent". */
  role?: string;
  details: string[];
  steps: Step[];
  /** Rows that were expected each time. */
  expected: number;
  /** Rows each time, and how often it was done; none when it was not measured or never done. */
  rows?: number;
  loops?: number;
  /** Its own part of the whole, 0 to 1: of the time when it was measured, else of the cost. */
  share: number;
  /** Own time in ms. */
  ms?: number;
  /** A LIMIT above has stopped it: fewer rows than expected are no wrong guess. */
  isStopped: boolean;
}

export interface Plan {
  root: Step;
  isMeasured: boolean;
  /** Times of planning and of all, settings and such. */
  notes: string[];
}

const STEP =
  /^( *)(?:-> {2})?(.+?) {2}\(cost=[\d.]+\.\.([\d.]+) rows=(\d+) width=\d+\)(?: \((?:actual (?:time=[\d.]+\.\.([\d.]+) )?rows=([\d.]+) loops=(\d+)|never executed)\))?$/;
const ROLE = /^ *((?:InitPlan|SubPlan|CTE) .*)$/;

interface Read extends Step {
  indent: number;
  /** With all that is below it, in ms or as cost. */
  total: number;
}

export function readPlan(lines: readonly string[]): Plan | undefined {
  const path: Read[] = [];
  const notes: string[] = [];
  let root: Read | undefined;
  let role: string | undefined;
  let isMeasured = false;
  for (const line of lines) {
    const found = line.match(STEP);
    if (!found) {
      const opens = line.match(ROLE);
      if (opens) role = opens[1]!.replace(/ \(returns .*\)$/, "");
      else if (/^\S/.test(line) && root) notes.push(line);
      else if (notes.length > 0) notes.push(`${notes.pop()} ${line.trim()}`);
      else if (line.trim() !== "") path.at(-1)?.details.push(line.trim());
      continue;
    }
    const [, spaces, name, cost, expected, time, rows, loops] = found;
    isMeasured ||= loops !== undefined;
    const indent = spaces!.length;
    while (path.length > 0 && path.at(-1)!.indent >= indent) path.pop();
    const total = isMeasured ? Number(time ?? 0) * Number(loops ?? 0) : Number(cost);
    const step: Read = { name: name!, role, details: [], steps: [], expected: Number(expected), share: 0, isStopped: false, indent, total };
    if (loops !== undefined) Object.assign(step, { rows: Number(rows), loops: Number(loops) });
    role = undefined;
    path.at(-1)?.steps.push(step);
    root ??= step;
    path.push(step);
  }
  if (!root) return undefined;
  spreadWorkers(root, 1);
  markStopped(root, false);
  const ctes = new Map<string, number>();
  each(root, (step) => step.role?.startsWith("CTE ") && ctes.set(step.role.slice(4), step.total));
  const scans = new Map<string | undefined, number>();
  each(root, (step) => scans.set(scannedCte(step), (scans.get(scannedCte(step)) ?? 0) + step.total));
  each(root, (step) => {
    const below = step.steps.filter((one) => !one.role?.startsWith("CTE "));
    let own = step.total - below.reduce((sum, one) => sum + (one as Read).total, 0);
    // The scans of a CTE include its time. The plan does not say which of them waited, so each has a part of it.
    const cte = scannedCte(step);
    if (cte && step.total > 0) own -= ((ctes.get(cte) ?? 0) * step.total) / scans.get(cte)!;
    step.share = root.total > 0 ? Math.min(1, Math.max(0, own) / root.total) : 0;
    if (isMeasured) step.ms = Math.max(0, own);
  });
  return { root, isMeasured, notes };
}

const scannedCte = (step: Step) => step.name.match(/^CTE Scan on ("(?:[^"]|"")*"|\S+)/)?.[1];

function each(step: Read, visit: (step: Read) => void): void {
  visit(step);
  for (const one of step.steps) each(one as Read, visit);
}

/** These read all that is below them, whatever is asked of them. */
const READS_ALL = /^(?!Incremental).*\b(Sort|Hash|Aggregate|HashAggregate|HashSetOp)$/;

function markStopped(step: Step, isStopped: boolean): void {
  step.isStopped = isStopped;
  const stops = step.name === "Limit" || (isStopped && !READS_ALL.test(step.name));
  for (const one of step.steps) markStopped(one, stops);
}

/** Below a Gather, the work of all workers is added up, though they worked at the same time. */
function spreadWorkers(step: Read, workers: number): void {
  step.total /= workers;
  const launched = step.details.find((detail) => detail.startsWith("Workers Launched: "));
  const below = launched ? Number(launched.split(": ")[1]) + 1 : workers;
  for (const one of step.steps) spreadWorkers(one as Read, below);
}
