// What runs in a tab, and what came of it. It lives as long as the page: results and open transactions survive a look at another screen.
import { type Signal, effect, signal } from "@preact/signals";
import { INTERRUPTED, type Problem, isLoggedOut, unsure } from "../../api";
import { NEW_CONNECTION, leave, needsNewSession, openSession, runThere } from "../../parts/database";
import { MARK, type Mark, readMark } from "../../parts/mark";
import type { Place, Taken } from "../../parts/take-back";
import { type Cell, type Line, type Notice, type SqlError, type SqlSession, cancel, close, run } from "../../sql";
import type { Choice } from "./choice";
import { markPoints, setsSomething } from "./losses";
import { withMarks } from "./marks";
import type { Plan } from "./plan";
import type { Part } from "./statements";

/** Rows of a result that are held; the rest is counted. */
export const MOST_ROWS = 10_000;
/** Of all results together, in characters, so that many long cells do not fill the memory. */
const MOST_CHARS = 100_000_000;
/** Each has its own place on the screen. */
const MOST_ITEMS = 500;
const MOST_REVERTS = 20;
const DRAW_MS = 60;

export interface Result {
  kind: "result";
  columns: { name: string; type: string }[];
  rows: Cell[][];
  /** None while rows still come. */
  complete?: { tag: string; rows: number; ms: number };
  /** What gave it, when that is known. */
  sql?: string;
  /** Where it was run. Another place may be chosen by now. */
  choice: Choice;
}

export type Item = Result | { kind: "plan"; plan: Plan } | { kind: "notice"; notice: Notice } | { kind: "error"; error: SqlError } | { kind: "problem"; what: string; problem: Problem } | { kind: "cancelled"; ms: number };

/** A committed transaction that may have lost something. */
export interface Revertible {
  mark: Mark;
  place: Place;
  /** The name of the branch. */
  branch: string;
  /** Its first destructive statement, if that is known. */
  sql?: string;
  taken?: Taken;
}

export interface Work {
  items: Item[];
  /** The session that has returned the items. Another branch may be selected by now. */
  origin?: SqlSession;
  /** What is not listed any more. */
  more: number;
  state: "idle" | "transaction" | "failed";
  /** When the open transaction began, in ms. */
  since?: number;
  /** When what runs was begun. */
  running?: number;
  session?: SqlSession;
  /** Of which choice the session is. */
  key?: string;
  /** What was run relies on it: a search path, a role, a temporary table. It is there as long as the session's connection. */
  hasSet?: boolean;
  /** Those of the last run that had any. */
  revertible?: Revertible[];
}

const all = new Map<string, Signal<Work>>();
/** Tabs in which somebody has pressed Cancel. */
const stopped = new Set<string>();

/** That of a tab. */
export function workOf(tab: string): Signal<Work> {
  const found = all.get(tab) ?? signal<Work>({ items: [], more: 0, state: "idle" });
  all.set(tab, found);
  return found;
}

export const hasTransaction = (tab: string) => (all.get(tab)?.value.state ?? "idle") !== "idle";
export const change = (work: Signal<Work>, values: Partial<Work>) => (work.value = { ...work.value, ...values });

effect(() => {
  if (!isLoggedOut.value) return;
  all.clear();
});

const SET_IS_GONE: Problem = {
  status: 0,
  code: NEW_CONNECTION,
  message: "the connection of this tab has ended while it was idle, and with it what was set there: settings, the role, temporary tables, prepared statements. Set it again, or run this once more to go on without it",
};

/** The session of a tab, opened when there is none for this choice. */
export async function sessionOf(tab: string, project: string, choice: Choice): Promise<SqlSession | Problem> {
  const work = workOf(tab);
  const { branch, database, role, at } = choice;
  const key = JSON.stringify([project, branch, database, role, at]);
  if (work.value.session && work.value.key === key) return work.value.session;
  if (work.value.hasSet && work.value.key === key) return SET_IS_GONE;
  letGo(tab);
  const { value, problem } = await openSession(project, { branch, database, role, at });
  if (problem) return problem;
  change(work, { session: value, key, hasSet: false });
  return value;
}

/** Closes a tab's session. What it has open is rolled back. */
export function letGo(tab: string, isThere = true): void {
  const work = workOf(tab);
  if (isThere && work.value.session) void close(work.value.session.session);
  change(work, { session: undefined, state: "idle", since: undefined });
}

export interface Running {
  project: string;
  choice: Choice;
  sql: string;
  /** Its statements, in their order. */
  parts?: Part[];
  /** It may commit a change. */
  commits?: boolean;
}

export interface Ended {
  ms: number;
  error?: SqlError;
  problem?: Problem;
}

/** The lines of what is run in a tab. A session that had ended while it was idle is opened again. */
export async function* linesOf(tab: string, { project, choice, sql, commits }: Running, mostRows = MOST_ROWS): AsyncGenerator<Line> {
  const work = workOf(tab);
  stopped.delete(tab);
  change(work, { running: Date.now() });
  try {
    for (let isAgain = false; ; isAgain = true) {
      const session = await sessionOf(tab, project, choice);
      if ("status" in session) return yield { problem: session };
      if (stopped.has(tab)) return yield { problem: { status: 0, code: "CANCELLED", message: "it was cancelled before the database was ready" } };
      const isGone = yield* follow(tab, (work.value.hasSet ? runThere : run)(session.session, sql, mostRows, { isSafe: !commits }), commits);
      if (!isGone) return;
      if (isAgain) return yield { problem: { status: 0, code: "LOST", message: "the session ended as soon as it was opened: try again" } };
    }
  } finally {
    change(work, { running: undefined });
  }
}

/** Passes an answer on, and keeps by it what is known of the session. Returns whether that had gone before, so that nothing was run. */
async function* follow(tab: string, lines: AsyncGenerator<Line>, commits?: boolean): AsyncGenerator<Line, boolean> {
  const work = workOf(tab);
  for await (const line of lines) {
    if ("ready" in line) {
      const since = line.ready === "idle" ? undefined : (work.value.since ?? Date.now());
      change(work, { state: line.ready, since });
    } else if ("lost" in line) letGo(tab, false);
    else if ("problem" in line) {
      const wasIdle = work.value.state === "idle";
      const isGone = needsNewSession(line.problem);
      if (isGone || line.problem.status === 0 || line.problem.isUnsure) letGo(tab, !isGone);
      if (isGone && wasIdle) return true;
      if (line.problem.code === NEW_CONNECTION) return yield* refused(SET_IS_GONE);
      if (isGone) return yield* lost("the session has ended meanwhile, and its open transaction was rolled back");
    }
    yield line;
    if ("ready" in line || "lost" in line || "problem" in line) return false;
  }
  letGo(tab);
  return yield* refused(commits ? unsure(INTERRUPTED) : INTERRUPTED);
}

async function* refused(problem: Problem): AsyncGenerator<Line, boolean> {
  yield { problem };
  return false;
}

async function* lost(why: string): AsyncGenerator<Line, boolean> {
  yield { lost: why };
  return false;
}

/** What comes of one's own Cancel is no error. */
export function asItem(tab: string, began: number, item: Item): Item {
  const code = item.kind === "error" ? item.error.code : item.kind === "problem" ? item.problem.code : "";
  return stopped.has(tab) && (code === "57014" || code === "CANCELLED") ? { kind: "cancelled", ms: performance.now() - began } : item;
}

/** Runs something, and shows what comes of it in place of what was there. */
export async function execute(tab: string, running: Running): Promise<Ended> {
  const work = workOf(tab);
  const { choice, parts = [] } = running;
  const { state } = work.value;
  const points = choice.at || state === "failed" ? [] : markPoints(parts, state === "transaction");
  const { sent, originalPosition } = withMarks(running.sql, points);
  const revertible: Revertible[] = [];
  let origin: SqlSession | undefined;
  let markCount = 0;
  /** Its transaction is about to be committed. */
  let mark: Mark | undefined;
  const confirmMark = () => {
    const { branch = origin!.branch, database, role } = choice;
    if (mark) revertible.push({ mark, place: { branch, database, role }, branch: origin!.branch, sql: points[markCount - 1]?.sql });
    mark = undefined;
  };
  let isInMark = false;
  const began = performance.now();
  const items: Item[] = [];
  const ended: Ended = { ms: 0 };
  let [more, chars, index] = [0, 0, 0];
  let result: Result | undefined;
  let timer: ReturnType<typeof setTimeout> | undefined;
  const draw = () => {
    timer = undefined;
    change(work, { items: [...items], more, origin });
  };
  const add = (item: Item) => {
    if (items.length < MOST_ITEMS || item.kind === "error" || item.kind === "problem") items.push(asItem(tab, began, item));
    else more += 1;
  };
  draw();
  for await (const line of linesOf(tab, { ...running, sql: sent, commits: true })) {
    origin ??= work.value.session;
    if ("columns" in line && line.columns[0]?.name === MARK) [isInMark, markCount] = [true, markCount + 1];
    else if (isInMark && "rows" in line) mark = readMark(line.rows[0]!);
    else if (isInMark && "complete" in line) isInMark = false;
    else if ("columns" in line) add((result = { kind: "result", columns: line.columns, rows: [], sql: parts[index]?.sql, choice }));
    else if ("rows" in line && result) {
      for (const row of line.rows) {
        chars += row.reduce((sum, cell) => sum + (cell === null ? 1 : typeof cell === "string" ? cell.length : cell.cut.length), 0);
        if (chars > MOST_CHARS) break;
        result.rows.push(row);
      }
    } else if ("complete" in line) {
      if (!result) add((result = { kind: "result", columns: [], rows: [], sql: parts[index]?.sql, choice }));
      result.complete = line.complete;
      if (line.complete.tag === "COMMIT") confirmMark();
      result = undefined;
      index += 1;
    } else if ("notice" in line) add({ kind: "notice", notice: line.notice });
    else if ("error" in line) {
      ended.error = { ...line.error, position: line.error.position && originalPosition(line.error.position) };
      // What a single statement has done is said before its commit fails.
      if (points.length > 0 && parts.length === 1) items.splice(0, Infinity, ...items.filter(({ kind }) => kind !== "result"));
      add({ kind: "error", error: ended.error });
    }
    else if ("lost" in line) add({ kind: "problem", what: "The session has ended", problem: (ended.problem = { status: 0, code: "LOST", message: line.lost }) });
    else if ("problem" in line) add({ kind: "problem", what: line.problem.code === NEW_CONNECTION ? "Nothing was run" : "The statement did not complete", problem: (ended.problem = line.problem) });
    timer ??= setTimeout(draw, DRAW_MS);
  }
  clearTimeout(timer);
  // One that was cut off before its first row says nothing.
  if (result && result.rows.length === 0) items.splice(items.indexOf(result), 1);
  draw();
  if (mark && !ended.error && !ended.problem) confirmMark();
  if (revertible.length > 0) change(work, { revertible: revertible.slice(-MOST_REVERTS) });
  if (index > 0 && setsSomething(parts)) change(work, { hasSet: true });
  return { ...ended, ms: performance.now() - began };
}

/** Stops what runs in a tab, also while its database wakes. */
export async function stop(tab: string): Promise<Problem | undefined> {
  const { session } = workOf(tab).value;
  stopped.add(tab);
  return session && (await cancel(session.session)).problem;
}

const openOnes = () => [...all.values()].filter((work) => work.value.session);

addEventListener("beforeunload", (event) => {
  if (openOnes().some((work) => work.value.state !== "idle")) event.preventDefault();
});

addEventListener("pagehide", () => {
  for (const work of openOnes()) {
    leave(work.value.session!.session);
    change(work, { session: undefined, state: "idle", since: undefined });
  }
});
