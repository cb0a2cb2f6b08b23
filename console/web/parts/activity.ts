// The activity history of a branch, which Monitoring and Queries show. Reading it wakes no compute.
import { get, url } from "../api";
import { useAnswer } from "../data";
import { place } from "../router";
import type { ActivityReport, WaitClass } from "../types";

export const HOUR = 60;
const DAY = 24 * HOUR;
/** In minutes. */
export const RANGES = [
  { value: HOUR, name: "1 hour" },
  { value: 6 * HOUR, name: "6 hours" },
  { value: DAY, name: "24 hours" },
  { value: 3 * DAY, name: "3 days" },
  { value: 7 * DAY, name: "7 days" },
  { value: 14 * DAY, name: "14 days" },
];

/** The range that the address names. */
export const chosenMinutes = () =>
  RANGES.find((range) => range.value === Number(place.value.query.get("minutes")))?.value;

export const WAIT_NAMES: Record<WaitClass, string> = {
  cpu: "CPU",
  lock: "Lock",
  pageserver: "Pageserver",
  file_cache: "File cache",
  quorum: "Quorum",
  backpressure: "Backpressure",
  pool: "Pool",
  wake: "Wake",
  io: "Local I/O",
  contention: "Contention",
  client: "Client",
  other: "Other",
};

/** In milliseconds since 1970. */
export interface Period {
  from: number;
  to: number;
}

const REFRESH_S = 60;

/** Reads a period, or the last minutes. Long ranges are expensive, and are not refreshed. */
export function useActivity(project: string, branch: string, range: Period | number | undefined) {
  const path = url`/ogel/v1/projects/${project}/branches/${branch}/activity`;
  const time = (ms: number) => new Date(ms).toISOString();
  const query = () =>
    typeof range === "object"
      ? `from=${time(range.from)}&to=${time(range.to)}`
      : `from=${time(Date.now() - (range ?? 0) * 60_000)}`;
  const key = range === undefined ? undefined : `${path}#${JSON.stringify(range)}`;
  const isLive = typeof range === "number" && range <= 6 * HOUR;
  return useAnswer(key, () => get<ActivityReport>(`${path}?${query()}`), isLive ? REFRESH_S : 0);
}
