// The log as far as it was read: more comes at its end when somebody scrolls there, and at its beginning when something is done.
import { useCallback, useRef, useState } from "preact/hooks";
import { type Answer, type Problem, get } from "../../api";
import { type Got, useAnswer } from "../../data";
import type { LogEntry, LogPage } from "../../types";

const PAGE = 200;
const EVERY_S = 15;

async function ask(project: string, after?: string): Promise<Answer<LogPage>> {
  const query = new URLSearchParams({ limit: String(PAGE), operations_only: "true" });
  if (project) query.set("project", project);
  if (after) query.set("after", after);
  return get<LogPage>(`/ogel/v1/log?${query}`);
}

/** Pages that were read, the newest first, and why there are no more of them. */
interface Older {
  project: string;
  pages: LogPage[];
  problem?: Problem;
}

interface Read {
  got: Got<LogEntry[]> & { reload: () => Promise<void> };
  /** Reads older ones. */
  more: () => Promise<void>;
  isComplete: boolean;
  /** Why there are no older ones. */
  problem?: Problem;
}

export function useLog(project: string): Read {
  const newest = useAnswer<LogPage>(`/ogel/v1/log ${project}`, () => ask(project), EVERY_S);
  const [stored, setStored] = useState<Older>({ project, pages: [] });
  const isAsking = useRef(false);
  const first = newest.value;
  const { pages, problem } = fits(stored, project, first) ? stored : { pages: [] };
  const last = pages.at(-1) ?? first;
  const more = useCallback(async () => {
    if (isAsking.current || !last?.next) return;
    isAsking.current = true;
    const { value, problem } = await ask(project, last.next);
    isAsking.current = false;
    // The first page is kept as it is now: the next time it is asked for, it begins later.
    setStored({ project, pages: value ? [...(pages.length > 0 ? pages : [last]), value] : pages, problem });
  }, [project, last, pages]);
  const entries = first && merge([first, ...pages]);
  return { got: { ...newest, value: entries }, more, isComplete: last !== undefined && last.next === undefined, problem };
}

/** Whether what was read goes on where the newest page ends. After very much has been done, there is a gap: then it is read anew. */
function fits({ project, pages }: Older, wanted: string, newest?: LogPage): boolean {
  if (project !== wanted) return false;
  const known = new Set(pages[0]?.entries.map((entry) => entry.id));
  return pages.length === 0 || (newest?.entries ?? []).some((entry) => known.has(entry.id));
}

/** Each entry once: pages overlap when something was done in between. */
function merge(pages: LogPage[]): LogEntry[] {
  return [...new Map(pages.flatMap((page) => page.entries).map((entry) => [entry.id, entry])).values()];
}
