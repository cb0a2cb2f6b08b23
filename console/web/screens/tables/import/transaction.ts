// One transaction that takes many requests. It is there whole at its end, or nothing of it is.
import { type Answer, type Problem, UNSURE } from "../../../api";
import { type Saved, leave, openSession } from "../../../parts/database";
import { ASK_MARK, readMark } from "../../../parts/mark";
import { type Cell, type SessionWanted, type SqlError, cancel, close, run } from "../../../sql";

/** What came of something that was run. */
export interface Outcome {
  /** What PostgreSQL said that it did, one for each statement. */
  tags: string[];
  /** The first row, if any came. */
  row?: readonly Cell[];
  error?: SqlError;
  /** The session is gone, and with it all that was done. */
  lost?: Problem;
}

const CANCELLED = "57014";
/** When nobody is there any more who could end it, its locks are let go after this. */
const MOST_IDLE = "5min";
/** Of a request, as the control plane takes it. */
const MOST_BYTES = 16 << 20;
export const TOO_LONG = "TOO_LONG";

/** Whether a request is longer. In JSON, a character has six bytes at most. */
function isTooLong(sql: string, copy: readonly string[] = []): boolean {
  const chars = copy.reduce((sum, text) => sum + text.length, sql.length);
  return chars * 6 > MOST_BYTES - 1000 && new Blob([JSON.stringify([sql, copy])]).size > MOST_BYTES - 1000;
}

export class Transaction {
  #session = "";
  #branch = "";
  #isCancelled = false;

  static async begin(project: string, wanted: SessionWanted): Promise<Answer<Transaction>> {
    const { value, problem } = await openSession(project, wanted);
    if (problem) return { problem };
    const made = new Transaction();
    made.#session = value.session;
    made.#branch = value.branch;
    addEventListener("pagehide", made.#leave);
    addEventListener("beforeunload", ask);
    const { lost, error } = await made.run(`SET client_min_messages = warning; SET idle_in_transaction_session_timeout = '${MOST_IDLE}'; BEGIN`);
    if (!lost && !error) return { value: made };
    made.#end();
    return { problem: lost ?? { status: 0, code: error!.code, message: error!.message } };
  }

  async run(sql: string, copy?: string[]): Promise<Outcome> {
    const outcome: Outcome = { tags: [] };
    if (this.#isCancelled) return { ...outcome, lost: STOPPED };
    if (isTooLong(sql, copy)) return { ...outcome, lost: { status: 0, code: TOO_LONG, message: "this row or statement is longer than the 16 MB that go at once: psql takes it, with the connection string of Connect" } };
    for await (const line of run(this.#session, sql, 1, {}, copy)) {
      if ("complete" in line) outcome.tags.push(line.complete.tag);
      else if ("rows" in line) outcome.row ??= line.rows[0];
      else if ("error" in line) outcome.error ??= line.error;
      else if ("problem" in line) return { ...outcome, lost: line.problem };
      else if ("lost" in line) return { ...outcome, lost: { status: 0, code: "LOST", message: line.lost } };
      else if ("ready" in line) return this.#isCancelled && outcome.error?.code === CANCELLED ? { tags: [], lost: STOPPED } : outcome;
    }
    return { ...outcome, lost: { status: 0, code: "LOST", message: "the response was interrupted" } };
  }

  /** Stops what runs, and lets nothing else run. */
  cancel(): void {
    this.#isCancelled = true;
    void cancel(this.#session);
  }

  /** Keeps all that was done. */
  async commit(): Promise<Answer<Saved>> {
    const { tags, row, error, lost } = await this.run(`${ASK_MARK}; COMMIT`);
    this.#end();
    if (error) return { problem: { status: 0, code: error.code, message: error.message } };
    if (lost === STOPPED) return { problem: lost };
    if (lost) return { problem: { ...lost, code: UNSURE, message: `${lost.message}. Look whether it is there before you try again` } };
    if (tags[1] !== "COMMIT") return { problem: { status: 0, code: "", message: "the transaction had failed before" } };
    return { value: { branch: this.#branch, mark: readMark(row ?? []) } };
  }

  /** Takes all back. */
  undo(): void {
    this.#end();
  }

  #leave = () => leave(this.#session);

  #end(): void {
    removeEventListener("pagehide", this.#leave);
    removeEventListener("beforeunload", ask);
    void close(this.#session);
  }
}

export const STOPPED: Problem = { status: 0, code: "CANCELLED", message: "it was cancelled" };

const ask = (event: Event) => event.preventDefault();
