// What takes several requests to know.
import { type Answer, get, url } from "../../api";
import type { LogEntry, OverviewPage, OverviewProject } from "../../types";

const MOST_PAGES = 30;
const DAY_MS = 86_400_000;

/** All projects, as far as they fit into so many pages; `next` tells that there are more. */
export async function allProjects(showSoFar: (value: OverviewPage) => void): Promise<Answer<OverviewPage>> {
  const projects: OverviewProject[] = [];
  let after = "";
  for (let page = 1; ; page += 1) {
    const { value, problem } = await get<OverviewPage>(`/ogel/v1/overview?limit=500${after}`);
    if (problem) return { problem };
    projects.push(...value.projects);
    const all = { ...value, projects: [...projects] };
    if (!value.next || page >= MOST_PAGES) return { value: all };
    showSoFar(all);
    after = url`&after=${value.next}`;
  }
}

export interface Starts {
  /** How long each took, the quickest first. */
  ms: number[];
  /** There were more of them than are read. */
  isCut: boolean;
}

/** The starts of computes within the last day, from the log. */
export async function startsOfDay(): Promise<Answer<Starts>> {
  const from = Date.now() - DAY_MS;
  const ms: number[] = [];
  let after = "";
  for (let page = 1; ; page += 1) {
    const { value, problem } = await get<{ entries: LogEntry[]; next?: string }>(
      `/ogel/v1/log?limit=1000&operations_only=true${after}`,
    );
    if (problem) return { problem };
    const recent = value.entries.filter((entry) => new Date(entry.at).getTime() >= from);
    ms.push(...recent.filter((entry) => entry.action === "start_compute").map((entry) => entry.ms));
    const isLast = !value.next || recent.length < value.entries.length;
    if (isLast || page >= MOST_PAGES) return { value: { ms: ms.sort((a, b) => a - b), isCut: !isLast } };
    after = url`&after=${value.next!}`;
  }
}
