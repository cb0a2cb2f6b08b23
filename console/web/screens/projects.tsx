import { useMemo, useState } from "preact/hooks";
import { type Answer, get, url } from "../api";
import { useAnswer } from "../data";
import { Bytes, Money, money } from "../parts/amounts";
import { DeletedList } from "../parts/deleted";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Icon } from "../parts/icon";
import { tierOf, useLocalAmong } from "../parts/local";
import { Search } from "../parts/search";
import { AwakeWeek } from "../parts/sparkline";
import { Badge, StateBadge, settingsOf } from "../parts/state";
import { type Column, Table } from "../parts/table";
import { Ago } from "../parts/time";
import { isOnCall, mayCreateProjects, onlyIf } from "../permissions";
import { place, setQuery } from "../router";
import type { OverviewPage, OverviewProject } from "../types";
import { CreateProject } from "./projects/create";

const PAGE = 500;
const MOST = 10_000;
const FIRST_PAGE = `/ogel/v1/overview?limit=${PAGE}`;

/** All projects: whoever has thousands searches them without waiting for the server. */
async function loadAll(showSoFar: (value: OverviewPage) => void): Promise<Answer<OverviewPage>> {
  const projects: OverviewProject[] = [];
  for (let path = FIRST_PAGE; ; ) {
    const { value, problem } = await get<OverviewPage>(path);
    if (problem) return { problem };
    projects.push(...value.projects);
    const all = { ...value, projects: [...projects] };
    if (!value.next || projects.length >= MOST) return { value: all };
    showSoFar(all);
    path = FIRST_PAGE + url`&after=${value.next}`;
  }
}

const order = {
  name: (a, b) => a.name.localeCompare(b.name),
  use: (a, b) => Number(Boolean(b.trouble)) - Number(Boolean(a.trouble)) || Number(b.state === "awake") - Number(a.state === "awake") || (b.used_at ?? "").localeCompare(a.used_at ?? ""),
  size: (a, b) => (b.size_bytes ?? 0) - (a.size_bytes ?? 0),
  cost: (a, b) => Number(b.cost) - Number(a.cost),
} satisfies Record<string, (a: OverviewProject, b: OverviewProject) => number>;

type Order = keyof typeof order;

function columns(sorted: Order, currency: string, local: string | undefined): Column<OverviewProject>[] {
  const sort = (by: Order) => ({
    sort: () => setQuery("sort", by === "use" ? "" : by),
    sorted: sorted === by ? (by === "name" ? ("ascending" as const) : ("descending" as const)) : undefined,
  });
  // Only the proxy tells of use, and the ports of the local branches lead past it.
  const lastUse = (one: OverviewProject) => (one.used_at ? <Ago at={one.used_at} /> : one.id === local ? "–" : "never");
  return [
    { name: "Project", width: "minmax(0, 5fr)", cell: (one) => <Name one={one} isLocal={one.id === local} />, ...sort("name") },
    { name: "State", width: "minmax(0, 7fr)", isWide: true, cell: State },
    { name: "Activity this week", width: "140px", isWide: true, cell: (one) => <AwakeWeek minutes={one.awake_minutes} /> },
    { name: "Version", width: "60px", isWide: true, cell: (one) => one.pg_version },
    { name: "Tier", width: "76px", isWide: true, cell: (one) => tierOf(one, local) },
    { name: "Size", width: "72px", isWide: true, isNumber: true, cell: (one) => <Bytes size={one.size_bytes} />, ...sort("size") },
    { name: "Last used", width: "92px", isNumber: true, cell: lastUse, ...sort("use") },
    { name: "This month", width: "84px", isWide: true, isNumber: true, cell: (one) => <Money amount={one.cost} currency={currency} />, ...sort("cost") },
  ];
}

function State(one: OverviewProject) {
  const badge = <StateBadge isAwake={one.state === "awake"} isStopped={one.is_off} reason={one.reason} code={one.reason_code} trouble={one.trouble} />;
  return one.trouble && !isOnCall() ? <a href={settingsOf(one.id)}>{badge}</a> : badge;
}

function Name({ one, isLocal }: { one: OverviewProject; isLocal: boolean }) {
  return (
    <>
      <bdi>{one.name}</bdi> {isLocal && <Badge>ogel up</Badge>}
      <span class="narrow small">
        <StateBadge isAwake={one.state === "awake"} isStopped={one.is_off} reason={one.reason} code={one.reason_code} trouble={one.trouble} />
      </span>
    </>
  );
}

export default function Projects() {
  const [isCreating, setIsCreating] = useState(false);
  const [count, setCount] = useState(0);
  // A long list is many requests.
  const got = useAnswer<OverviewPage>("/ogel/v1/overview", loadAll, count > PAGE ? 120 : 15);
  if (got.value && got.value.projects.length !== count) setCount(got.value.projects.length);
  const create = (
    <button class="button primary" onClick={() => setIsCreating(true)} {...onlyIf(mayCreateProjects())}>
      <Icon name="plus" /> Create project
    </button>
  );
  return (
    <div class="stack">
      <header class="head">
        <div>
          <h1>Projects</h1>
          {got.value && count > 0 && <Summary {...got.value} />}
        </div>
        {count > 0 && create}
      </header>
      {!isOnCall() && <DeletedList />}
      <Loaded got={got} what="The projects">
        {(value) =>
          value.projects.length > 0 ? (
            <List {...value} />
          ) : (
            <Empty title="No project yet" action={create}>
              A project is an independent PostgreSQL database with its own roles and branches. It is suspended when idle.
            </Empty>
          )
        }
      </Loaded>
      {isCreating && <CreateProject overview={got.value} close={() => setIsCreating(false)} />}
    </div>
  );
}

function Summary({ projects, currency }: OverviewPage) {
  const awake = projects.filter((one) => one.state === "awake").length;
  const cost = projects.reduce((sum, one) => sum + Number(one.cost), 0);
  const broken = projects.filter((one) => one.trouble).length;
  return (
    <p class="muted">
      {projects.length.toLocaleString("en")} in all, {awake.toLocaleString("en")} running, {broken > 0 && `${broken.toLocaleString("en")} cannot start, `}
      {money(String(cost), currency)} this month
    </p>
  );
}

function List({ projects, currency }: OverviewPage) {
  const { query } = place.value;
  const local = useLocalAmong(projects);
  const wanted = query.get("q") ?? "";
  const isAwakeOnly = query.get("state") === "awake";
  const chosen = query.get("sort") ?? "";
  const sorted: Order = chosen in order ? (chosen as Order) : "use";
  const shown = useMemo(() => {
    const text = wanted.trim().toLowerCase();
    const fits = (one: OverviewProject) => one.name.toLowerCase().includes(text) || one.id.includes(text);
    return projects.filter((one) => fits(one) && (!isAwakeOnly || one.state === "awake")).sort(order[sorted]);
  }, [projects, wanted, isAwakeOnly, sorted]);
  return (
    <div class="stack projects">
      <div class="row">
        <Search label="Search projects" placeholder="Name or id" value={wanted} onInput={(text) => setQuery("q", text)} />
        <label class="row">
          <input type="checkbox" checked={isAwakeOnly} onChange={(event) => setQuery("state", event.currentTarget.checked ? "awake" : "")} />
          Only running
        </label>
      </div>
      {shown.length > 0 ? (
        <Table label="Projects" rows={shown} columns={columns(sorted, currency, local)} rowKey={(one) => one.id} href={(one) => url`/projects/${one.id}`} />
      ) : (
        <Empty title="No matching projects" action={<a class="button" href="/">Show all</a>}>
          Names and ids are searched.
        </Empty>
      )}
    </div>
  );
}
