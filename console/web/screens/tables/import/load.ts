// Brings a file into a database: all of it, or nothing.
import type { Problem } from "../../../api";
import type { Saved } from "../../../parts/database";
import type { SessionWanted } from "../../../sql";
import { Unreadable, WrongEncoding } from "./text";
import { type Outcome, STOPPED, TOO_LONG, Transaction } from "./transaction";

/** How far it is. */
export interface Progress {
  /** Of the file, from 0 to 1. */
  part: number;
  rows: number;
}

export interface Loading {
  project: string;
  wanted: SessionWanted;
  signal: AbortSignal;
  told: (progress: Progress) => void;
}

/** A statement that nothing depends on, and why it was left out. */
export interface LeftOut {
  line: number;
  why: string;
}

/** What was done. */
interface Done {
  /** Rows that are there now. */
  rows: number;
  /** Others that a trigger has left out. */
  skipped: number;
  statements: number;
  /** What the file was taken for, where it does not say it. */
  encoding?: string;
  left: LeftOut[];
  problem?: undefined;
}

interface Failed {
  problem: Problem;
  left?: LeftOut[];
}

/** Does the work in a transaction, and ends that whatever happens. */
export async function whole({ project, wanted, signal }: Loading, work: (into: Transaction) => Promise<Done | Failed>): Promise<(Done & { saved: Saved }) | Failed> {
  const { value: into, problem } = await Transaction.begin(project, wanted);
  if (problem) return { problem };
  const stop = () => into.cancel();
  signal.addEventListener("abort", stop);
  if (signal.aborted) stop();
  try {
    const done = await work(into);
    if (done.problem) {
      into.undo();
      return done;
    }
    const { rows, skipped, statements, encoding, left } = done;
    const { value: saved, problem } = await into.commit();
    return problem ? { problem, left } : { rows, skipped, statements, encoding, left, saved };
  } catch (error) {
    into.undo();
    return { problem: unreadable(error) };
  } finally {
    signal.removeEventListener("abort", stop);
  }
}

export function unreadable(error: unknown): Problem {
  if (error instanceof DOMException && error.name === "AbortError") return STOPPED;
  if (error instanceof WrongEncoding) return { status: 0, code: "UNREADABLE", message: `it has characters that ${error.message} does not have` };
  // The file was changed or deleted while it was read.
  const reason = error instanceof DOMException ? "the browser cannot read the file any more: choose it again" : error instanceof Error ? error.message : String(error);
  return { status: 0, code: error instanceof Unreadable ? "UNREADABLE" : "", message: reason };
}

export const said = ({ message, detail, hint }: NonNullable<Outcome["error"]>) => [message, detail, hint].filter(Boolean).join(". ").replaceAll("..", ".");

/** "COPY people, line 3, column born: …" */
export const PLACE = /^COPY .*?, line (\d+)(?:, column ((?:[^:]|:(?! "))+))?/m;

/** What PostgreSQL says that a COPY has added. */
export const copied = (tags: readonly string[]) => Number(tags[0]?.match(/^COPY (\d+)/)?.[1] ?? 0);

export const refused = (line: number, why: string): Problem => ({ status: 0, code: "", message: `line ${line}: ${why}` });

/** Why a request failed, with the line that was too long for one. */
export const lostAt = (lost: Problem, line: number): Problem => (lost.code === TOO_LONG ? refused(line, lost.message) : lost);
