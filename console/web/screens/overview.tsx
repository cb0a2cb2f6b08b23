import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { Bytes } from "../parts/amounts";
import { mainCompute } from "../parts/compute";
import { Computes } from "../parts/compute-state";
import { CopyButton } from "../parts/copy";
import { Loaded } from "../parts/failure";
import { inLocalTime } from "../parts/local-time";
import { marked } from "../parts/marked";
import { Badge, DoesNotStart, StateBadge, StateSentence, settingsOf } from "../parts/state";
import { type Column, Table } from "../parts/table";
import { Ago, Clock } from "../parts/time";
import type { Project, StoredBranch, Why } from "../types";
import { Cards } from "./overview/cards";
import { Details } from "./overview/details";
import { WaitingClients } from "./overview/waiting";

const SOON_S = 10;

export default function Overview({ project }: Params) {
  const got = useGet<{ project: Project }>(url`/api/v2/projects/${project}`);
  const why = useGet<Why[]>(url`/ogel/v1/projects/${project}/why`, SOON_S);
  const branches = useGet<{ branches: StoredBranch[] }>(url`/ogel/v1/projects/${project}/branches`, SOON_S);
  const main = branches.value?.branches.find((branch) => branch.is_default);
  return (
    <Loaded got={got} what="The project" isScreen>
      {({ project: shown }) => (
        <div class="stack">
          <header class="head">
            <div class="overview-name">
              <h1>
                <bdi>{shown.name}</bdi>
              </h1>
              <p class="muted mono">
                {shown.id} <CopyButton text={shown.id} label="id" />
              </p>
            </div>
            <a class="button primary" href={url`/projects/${project}/connect`}>
              Connect
            </a>
          </header>
          <Loaded got={why} what="Its state">
            {(all) => <State project={project} branch={main?.id} why={all.find((one) => one.branch === main?.name) ?? all[0]} />}
          </Loaded>
          <WaitingClients project={project} branches={branches.value?.branches ?? []} />
          {main && <Cards project={project} branch={main.id} />}
          <div class="overview-rest">
            <section>
              <h2>Branches</h2>
              <Loaded got={branches} what="The branches">
                {(value) => (
                  <Computes.Provider value={why.value}>
                    <Table
                      label="Branches"
                      rows={value.branches.toSorted((a, b) => Number(b.is_default) - Number(a.is_default))}
                      columns={COLUMNS}
                      rowKey={(branch) => branch.id}
                      href={(branch) => url`/projects/${project}/branches?branch=${branch.id}`}
                    />
                  </Computes.Provider>
                )}
              </Loaded>
            </section>
            <Details project={shown} />
          </div>
        </div>
      )}
    </Loaded>
  );
}

/** Whether it runs, why, and what comes next if nobody does anything. */
function State({ project, branch, why }: { project: string; branch?: string; why?: Why }) {
  if (!why) return <p class="muted">This project has no compute. Add one under Branches.</p>;
  const { is_awake: isAwake, since, outlook, busy, trouble, is_off: isOff } = why;
  if (trouble) {
    return (
      <section class="overview-state" aria-label="State" data-trouble="true">
        <DoesNotStart trouble={trouble} settings={settingsOf(project, branch)} />
      </section>
    );
  }
  return (
    <section class="overview-state" aria-label="State" data-awake={isAwake}>
      <p class="overview-because">
        <StateSentence {...why} />
      </p>
      <p class="muted">
        Since <Clock at={since} />.{" "}
        {isOff ? (
          <>
            Connections are refused. <code>ogel compute start</code> starts it.
          </>
        ) : busy ? (
          <>Suspension is delayed because {marked(inLocalTime(busy))}.</>
        ) : outlook ? (
          <>
            {isAwake ? "Suspends" : "Wakes in advance"} {isToday(outlook.until) && "at "}
            <Clock at={outlook.until} />: {marked(inLocalTime(outlook.because))}.
          </>
        ) : (
          !isAwake && "Wakes at the next connection."
        )}
      </p>
    </section>
  );
}

function BranchState(branch: StoredBranch) {
  const compute = mainCompute(branch);
  if (!compute) return <span class="muted">No compute</span>;
  return <StateBadge endpoint={compute.id} isAwake={compute.is_awake} trouble={compute.trouble} />;
}

const isToday = (at: string) => new Date(at).toDateString() === new Date().toDateString();

const COLUMNS: Column<StoredBranch>[] = [
  {
    name: "Branch",
    width: "minmax(0, 3fr)",
    cell: (branch) => (
      <>
        <bdi>{branch.name}</bdi> {branch.is_default && <Badge>default</Badge>}{" "}
        <span class="wide">{branch.is_protected && <Badge>protected</Badge>}</span>
      </>
    ),
  },
  { name: "State", width: "116px", cell: BranchState },
  { name: "WAL written", width: "96px", isNumber: true, cell: (branch) => <Bytes size={branch.own_bytes} /> },
  { name: "Created", width: "92px", isNumber: true, isWide: true, cell: (branch) => <Ago at={branch.created_at} /> },
];
