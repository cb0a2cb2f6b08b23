import { useState } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { mainCompute } from "../parts/compute";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Select } from "../parts/field";
import { OnBranch } from "../parts/on-branch";
import { PasswordPrompt } from "../parts/password";
import { Segments } from "../parts/segments";
import { mayWriteData } from "../permissions";
import { place, setQuery } from "../router";
import type { ServerLog, StoredBranch } from "../types";
import { asQuery, ChooseRange, chosenRange, DownloadLog } from "./server-log/range";
import { Threshold } from "./server-log/threshold";

const EVERY_S = 5;
/** A filter can make the host search the whole log. */
const FILTERED_EVERY_S = 30;
const LIMIT = 200;
const FILTERS = [
  { value: "all", name: "All" },
  { value: "slow", name: "Slow statements" },
  { value: "errors", name: "Errors and warnings" },
];

export default function ServerLogScreen({ project }: Params) {
  return (
    <div class="stack">
      <header>
        <h1>Server log</h1>
        <p class="muted">PostgreSQL's last {LIMIT} matching messages, newest first.</p>
      </header>
      <OnBranch project={project}>
        {(branch) => <OfBranch key={branch.id} project={project} branch={branch} />}
      </OnBranch>
      <PasswordPrompt />
    </div>
  );
}

function OfBranch({ project, branch }: { project: string; branch: StoredBranch }) {
  const { query } = place.value;
  const filter = FILTERS.find(({ value }) => value === query.get("filter"))?.value ?? "all";
  const compute = branch.endpoints.find(({ id }) => id === query.get("compute")) ?? mainCompute(branch);
  const range = chosenRange();
  const selection = new URLSearchParams({ filter, ...(range && asQuery(range)) });
  const path = compute && url`/ogel/v1/projects/${project}/endpoints/${compute.id}/server-log`;
  const everyS = filter === "all" ? EVERY_S : FILTERED_EVERY_S;
  const log = useGet<ServerLog>(path && `${path}?${selection}&limit=${LIMIT}`, range ? 0 : everyS);
  const [isOpen, setIsOpen] = useState(false);
  if (!compute) return <Empty title="This branch has no compute" />;
  const computes = branch.endpoints.map(({ id, is_read_only }) => ({
    value: id,
    name: is_read_only ? `Replica ${id}` : "Primary",
  }));
  return (
    <>
      <div class="choices">
        <Segments label="Messages" options={FILTERS} value={filter} onChange={(value) => setQuery("filter", value)} />
        {computes.length > 1 && (
          <Select label="Compute" value={compute.id} options={computes} onChange={(id) => setQuery("compute", id)} />
        )}
        {mayWriteData() && (
          <button type="button" class="button" onClick={() => setIsOpen(true)}>
            Set slow-statement threshold
          </button>
        )}
        <DownloadLog path={`${path}/download?${selection}`} name={`${compute.id}.log`} />
      </div>
      <ChooseRange range={range} />
      <Loaded got={log} what="The messages">
        {({ entries }) =>
          entries.length > 0 ? (
            <Entries entries={entries} />
          ) : (
            <Empty title="No matching messages">
              {filter === "slow" && "PostgreSQL logs slow statements only after you set a threshold."}
            </Empty>
          )
        }
      </Loaded>
      {isOpen && <Threshold project={project} branch={branch.id} close={() => setIsOpen(false)} />}
    </>
  );
}

function Entries({ entries }: ServerLog) {
  const rows = entries.map(({ prefix, severity, message, details, duration_ms }, index) => (
    <li key={index} data-severity={severity}>
      <span class="muted">{prefix}</span>
      <strong>{duration_ms === undefined ? severity : `${Math.round(duration_ms)} ms`}</strong>
      <span>{[message.replace(/^duration: \S+ ms {2}/, ""), ...details].join("\n")}</span>
    </li>
  ));
  return (
    <ol class="server-log" aria-label="Server log">
      {rows.reverse()}
    </ol>
  );
}
