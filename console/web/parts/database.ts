// Questions of screens to a database, one after the other.
import { effect } from "@preact/signals";
import { useEffect, useMemo } from "preact/hooks";
import { type Answer, INTERRUPTED, type Options, type Problem, SAFE, isLoggedOut, stream, unsure, url } from "../api";
import { type Cell, type Line, type SessionWanted, type SqlError, type SqlSession, cancel, close, open, run } from "../sql";
import { ASK_MARK, type Mark, readMark } from "./mark";
import { askPassword } from "./password";

export interface Result {
  columns: { name: string; type: string }[];
  rows: Cell[][];
  /** What PostgreSQL says that it did, as "UPDATE 1". */
  tag: string;
  /** Rows in all, those included that were not sent. */
  count: number;
}

/** Where something was committed. */
export interface Saved {
  /** Name of the branch. */
  branch: string;
  /** Right before it. */
  mark?: Mark;
}

const MOST_ROWS = 10_000;
const passwords = new Map<string, string>();
effect(() => {
  if (isLoggedOut.value) passwords.clear();
});

/** Opens a session, and asks for the password where that is needed and somebody waits. */
export async function openSession(project: string, wanted: SessionWanted, { isQuiet = false } = {}): Promise<Answer<SqlSession>> {
  const keyOf = (branch?: string) => JSON.stringify([project, branch, wanted.role]);
  const key = keyOf(wanted.branch);
  for (;;) {
    const password = passwords.get(key);
    const answer = await open(project, { ...wanted, password });
    // The default branch may be asked for by its name later.
    if (answer.value && password !== undefined) passwords.set(keyOf(answer.value.branch), password);
    if (answer.problem?.code !== "PASSWORD_NEEDED" || isQuiet) return answer;
    const typed = await askPassword(wanted.role ?? "the owner", answer.problem.message);
    if (typed === undefined) return answer;
    passwords.set(key, typed);
  }
}

/** An error of PostgreSQL as one of the console: its SQLSTATE is the code. */
export function asProblem({ code, message, detail, hint }: SqlError): Problem {
  return { status: 0, code, message: [message, detail, hint].filter(Boolean).join(". ").replace(/\.\. /g, ". ") };
}

/** All that comes of one run. */
export async function gather(lines: AsyncGenerator<Line>): Promise<Answer<Result[]> & { isLost?: boolean }> {
  const results: Result[] = [];
  let result: Result = { columns: [], rows: [], tag: "", count: 0 };
  let problem: Problem | undefined;
  for await (const line of lines) {
    if ("columns" in line) result.columns = line.columns;
    else if ("rows" in line) result.rows.push(...line.rows);
    else if ("complete" in line) {
      results.push({ ...result, tag: line.complete.tag, count: line.complete.rows });
      result = { columns: [], rows: [], tag: "", count: 0 };
    } else if ("error" in line) problem ??= asProblem(line.error);
    else if ("problem" in line) return { problem: line.problem, isLost: true };
    else if ("lost" in line) return { problem: problem ?? { status: 0, code: "LOST", message: line.lost }, isLost: true };
    else if ("ready" in line) return problem ? { problem } : { value: results };
  }
  return { problem: INTERRUPTED, isLost: true };
}

/** Closes a session while its page goes: a transaction that nobody can end any more would hold its locks. Only `keepalive` outlives a page. */
export function leave(session: string): void {
  void fetch(url`/ogel/v1/sql/${session}`, { method: "DELETE", headers: { "x-ogel-console": "1" }, keepalive: true });
}

/** What was set is gone with the session's connection, so nothing was run. */
export const NEW_CONNECTION = "NEW_CONNECTION";

/** Like `run`, but only where the run before was: it relies on what that has set. */
export const runThere = (session: string, sql: string, maxRows: number, options: Options = SAFE) =>
  stream<Line>(url`/ogel/v1/sql/${session}/run`, { sql, max_rows: maxRows, same_connection: true }, options);

/** The session is not there any more, or cannot log in again after it was idle: nothing was run. */
export const needsNewSession = ({ code }: Problem) => code === "NOT_FOUND" || code === "PASSWORD_NEEDED";

/** One database as one role. Its session is opened by the first question, and again when it has ended meanwhile. */
export class Database {
  #session?: string;
  #branch?: string;
  #last: Promise<unknown> = Promise.resolve();
  #isClosed = false;
  #cancellations = 0;

  constructor(
    readonly project: string,
    readonly wanted: SessionWanted,
  ) {}

  /** The results of one query or several. An error of any is the answer to all. Changes need `change`. */
  ask(sql: string, mostRows = MOST_ROWS): Promise<Answer<Result[]>> {
    return this.#inTurn(() => this.#askAgain(sql, mostRows));
  }

  /** Does several things, or none: what `check` finds wrong with their results takes them back. */
  change(sql: string, check?: (results: Result[]) => Problem | undefined): Promise<Answer<Saved>> {
    const cancellations = this.#cancellations;
    return this.#inTurn(async () => {
      const { value, problem } = await this.#askAgain(`BEGIN;\n${sql}`, MOST_ROWS);
      const wrong = this.#cancellations > cancellations ? CANCELLED : (problem ?? check?.(value.slice(1)));
      if (!this.#session) return { problem: wrong ?? LOST };
      const ended = await this.#ask(this.#session, wrong ? "ROLLBACK" : `${ASK_MARK}; COMMIT`, 1);
      const failed = wrong ?? unheard(ended.problem) ?? (ended.value![1]?.tag === "COMMIT" ? undefined : LOST);
      return failed ? { problem: failed } : { value: { branch: this.#branch!, mark: readMark(ended.value![0]?.rows[0] ?? []) } };
    });
  }

  #inTurn<T>(work: () => Promise<T>): Promise<T> {
    const answer = this.#last.then(work);
    this.#last = answer;
    return answer;
  }

  async #askAgain(sql: string, mostRows: number): Promise<Answer<Result[]>> {
    for (let isAgain = false; ; isAgain = true) {
      if (this.#session === undefined) {
        const { value, problem } = await openSession(this.project, this.wanted);
        if (problem) return { problem };
        this.#session = value.session;
        this.#branch = value.branch;
        openOnes.add(this);
      }
      const answer = await this.#ask(this.#session, sql, mostRows);
      if (isAgain || !answer.problem || !needsNewSession(answer.problem)) return answer;
    }
  }

  async #ask(session: string, sql: string, mostRows: number): Promise<Answer<Result[]>> {
    const { isLost, ...answer } = await gather(run(session, sql, mostRows));
    // One that has said so is gone already.
    const isGone = answer.problem?.code === "LOST" || answer.problem?.code === "NOT_FOUND";
    if (isLost || this.#isClosed) this.close(isGone ? () => {} : close);
    return answer;
  }

  /** Cancels the running statement. A change that has not begun to commit is rolled back. */
  cancel(): void {
    this.#cancellations += 1;
    if (this.#session) void cancel(this.#session);
  }

  close(how: (session: string) => unknown = close): void {
    if (this.#session) void how(this.#session);
    this.#session = undefined;
    openOnes.delete(this);
  }

  /** What still runs is ended by its own answer. */
  end(): void {
    this.#isClosed = true;
    this.close();
  }
}

const SQLSTATE = /^[0-9A-Z]{5}$/;

/** Of a COMMIT: only PostgreSQL itself can say that it was none. */
export function unheard(problem: Problem | undefined): Problem | undefined {
  return problem && !SQLSTATE.test(problem.code) ? unsure(problem) : problem;
}

const CANCELLED: Problem = { status: 0, code: "CANCELLED", message: "the change was cancelled, and rolled back" };
const LOST: Problem = { status: 0, code: "LOST", message: "the session has ended meanwhile, and what was not committed is rolled back: look at the rows again" };
const openOnes = new Set<Database>();
addEventListener("pagehide", () => openOnes.forEach((database) => database.close(leave)));

/** The same one as long as the screen shows the same place. */
export function useDatabase(project: string, wanted: SessionWanted): Database {
  const key = JSON.stringify([project, wanted]);
  const database = useMemo(() => new Database(project, wanted), [key]);
  useEffect(() => () => database.end(), [database]);
  return database;
}
