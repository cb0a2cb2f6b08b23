// When a branch was written to, from days down to the second. Asks only the storage: nobody is woken.
import { type Answer, type Options, get, url } from "../../api";
import type { Loss, Wal } from "../../types";

export interface Span {
  from: number;
  to: number;
}

/** What is kept of a branch. */
export interface History extends Span {
  /** The whole of it at a glance. */
  wal: Wal;
}

export const SECOND = 1000;
/** Of a picture. Each is a question to the storage. */
const POINTS = 90;
/** Of a search, which needs a few rounds. */
const PARTS = 24;
/** A restore to before a change must keep an earlier one of the same second. */
const CHANGE_PRECISION_MS = 10;

const ms = (time: string) => new Date(time).getTime();
const iso = (time: number) => new Date(time).toISOString();

export function walPath(project: string, branch: string, { from, to }: Partial<Span>, points = POINTS): string {
  const of = url`/ogel/v1/projects/${project}/branches/${branch}/wal?points=${points}`;
  return of + (from === undefined ? "" : url`&from=${iso(from)}`) + (to === undefined || to === Infinity ? "" : url`&to=${iso(to)}`);
}

/** How long a point of it stands for. */
export const stepOf = ({ from, to }: Wal, points: number) => (ms(to) - ms(from)) / points;

/** Finds out how far back a branch can go; `since` is surely before that. Now is the server's: the clock here may be another. */
export async function loadHistory(project: string, branch: string, since: number): Promise<Answer<History>> {
  const first = await get<Wal>(walPath(project, branch, { from: since }));
  if (first.problem) return first;
  const to = ms(first.value.to);
  const isWhole = first.value.kept_from === undefined;
  if (isWhole) return { value: { from: ms(first.value.from), to, wal: first.value } };
  const gone = ms(first.value.kept_from!);
  const bound = { from: gone, to: Math.min(to, gone + stepOf(first.value, POINTS)) };
  const found = await narrow(project, branch, bound, SECOND, ({ kept_from }) => (kept_from ? { at: kept_from, isBegin: true } : undefined));
  if (found.problem) return found;
  const from = Math.min(found.value?.to ?? bound.to, to - SECOND);
  const whole = await get<Wal>(walPath(project, branch, { from, to }));
  return whole.problem ? whole : { value: { from, to, wal: whole.value } };
}

export type Wanted = "first" | "last" | "largest";

const isWritten = ({ bytes }: Wal["points"][number]) => bytes > 0;
const CHOICES: Record<Wanted, (points: Wal["points"]) => Wal["points"][number] | undefined> = {
  first: (points) => points.find(isWritten),
  last: (points) => points.findLast(isWritten),
  largest: (points) => points.filter(isWritten).sort((a, b) => b.bytes - a.bytes)[0],
};

/** When the branch was written to first, last or most in a time; undefined when it was not. `Infinity` is the server's present. */
export function findChange(project: string, branch: string, span: Span, wanted: Wanted): Promise<Answer<Span | undefined>> {
  return narrow(project, branch, span, CHANGE_PRECISION_MS, ({ points }) => {
    const found = CHOICES[wanted](points);
    return found && { at: found.at, isBegin: false };
  });
}

const MINUTE = 60 * SECOND;
/** PostgreSQL may count what a session has done so much later. */
const COUNTED_LATE = 10 * SECOND;
/** The control plane looks at the counts each minute, and a busy one a little later. */
const LOOKED_LATE = 3 * SECOND;

/**
 * Where to look for a loss that was noticed from one minute to the next, and for what. A DELETE writes more than most, as it writes each row. A DROP
 * writes little: only what comes before all changes of that time surely has the table.
 */
export function whereLost({ at, text }: Loss, { from, to }: Span): Span & { wanted: Wanted } {
  const noticed = ms(at);
  return {
    from: Math.max(from, noticed - COUNTED_LATE),
    to: Math.min(to, noticed + MINUTE + LOOKED_LATE),
    wanted: text.includes("rows") ? "largest" : "first",
  };
}

type Choose = (wal: Wal) => { at: string; isBegin: boolean } | undefined;

/** Looks into ever smaller parts of a time until one is `precision` ms long. `choose` names a part by its begin or its end. */
async function narrow(project: string, branch: string, span: Span, precision: number, choose: Choose, options?: Options): Promise<Answer<Span | undefined>> {
  let found: Span | undefined;
  for (let next = span; ; ) {
    const { value, problem } = await get<Wal>(walPath(project, branch, next, PARTS), options);
    if (problem) return { problem };
    const chosen = choose(value);
    if (!chosen) return { value: found };
    const step = stepOf(value, PARTS);
    const from = chosen.isBegin ? ms(chosen.at) : ms(chosen.at) - step;
    // The server's times have microseconds, so the part is rounded outwards.
    found = { from: Math.max(next.from, Math.floor(from)), to: Math.min(next.to, Math.ceil(from + step) + 1) };
    if (step <= precision) return { value: found };
    next = found;
  }
}
