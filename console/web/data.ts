// Answers that screens show: kept while other screens are open, so that going back shows them at once, and asked for again in the background.
import { type Signal, effect, signal, untracked } from "@preact/signals";
import { useCallback, useEffect } from "preact/hooks";
import { type Answer, type Problem, get, unknownOutcomes } from "./api";

/** What is known of an answer. After a failed refresh there are both: the last value, and why it is not newer. */
export interface Got<T> {
  value?: T;
  problem?: Problem;
  /** When the value was answered, in ms. */
  at?: number;
}

const MOST_KEPT = 200;
const kept = new Map<string, Signal<Got<unknown>>>();
/** Of paths that are on the screen. */
const shown = new Map<string, Set<() => void>>();

function entry<T>(key: string): Signal<Got<T>> {
  const found = kept.get(key) ?? signal({});
  kept.delete(key);
  kept.set(key, found);
  for (const old of kept.keys()) {
    if (kept.size <= MOST_KEPT) break;
    if (!shown.has(old)) kept.delete(old);
  }
  return found as Signal<Got<T>>;
}

/** The answer to GET `path`; nothing is asked while that is undefined. `everyS`: asks again while the page is visible. */
export function useGet<T>(path: string | undefined, everyS = 0): Got<T> & { reload: () => Promise<void> } {
  return useAnswer<T>(path, () => get<T>(path!), everyS);
}

/** Like `useGet`, for answers that take more than one request. `key` tells them apart. What is there so far can be shown meanwhile.
 * Without `isKept`, the answer is forgotten when its screen closes: use that for one from which a change is derived. */
export function useAnswer<T>(
  key: string | undefined,
  ask: (showSoFar: (value: T) => void) => Promise<Answer<T>>,
  everyS = 0,
  { isKept = true } = {},
): Got<T> & { reload: () => Promise<void> } {
  const reload = useCallback(async () => {
    if (key === undefined) return;
    const known = entry<T>(key);
    const isFirst = known.value.value === undefined;
    const { value, problem } = await ask((value) => isFirst && (known.value = { value, at: Date.now() }));
    known.value = problem ? { ...known.value, problem } : { value, at: Date.now() };
  }, [key]);
  useEffect(() => {
    if (key === undefined) return;
    const here = shown.get(key) ?? new Set();
    shown.set(key, here.add(reload));
    void reload();
    const timer = everyS > 0 ? setInterval(() => document.visibilityState === "visible" && void reload(), everyS * 1000) : undefined;
    return () => {
      clearInterval(timer);
      here.delete(reload);
      if (here.size > 0) return;
      shown.delete(key);
      if (!isKept) kept.delete(key);
    };
  }, [key, everyS, reload]);
  return { ...(key === undefined ? {} : entry<T>(key).value), reload };
}

/** After a change: forgets answers whose path begins so, and asks again for those on the screen. */
export function refresh(prefix: string): void {
  for (const key of [...kept.keys()]) {
    if (!key.startsWith(prefix)) continue;
    if (shown.has(key)) shown.get(key)!.forEach((reload) => reload());
    else kept.delete(key);
  }
}

effect(() => {
  if (unknownOutcomes.value > 0) untracked(() => refresh("/"));
});

/** Nothing of one login is shown to the next. */
export function forgetAll(): void {
  kept.clear();
}
