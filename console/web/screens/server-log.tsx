import { useEffect, useState } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { mainCompute } from "../parts/compute";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Select } from "../parts/field";
import { OnBranch } from "../parts/on-branch";
import { PasswordPrompt } from "../parts/password";
import { Search } from "../parts/search";
import { Segments } from "../parts/segments";
import { useValidity, Validity } from "../parts/validity";
import { wallTime, zoneAt } from "../parts/wall-clock";
import { mayWriteData } from "../permissions";
import { place, setQuery } from "../router";
import type { ServerLog, StoredBranch } from "../types";
import { asQuery, ChooseRange, chosenRange, DownloadLog } from "./server-log/range";
import { Threshold } from "./server-log/threshold";

const EVERY_S = 5;
/** A filter can make the host search the whole log. */
const FILTERED_EVERY_S = 30;
const LIMIT = 200;
/** A search begins after this pause in typing. */
const PAUSE_MS = 400;
const TIME_IN_PREFIX = /\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d+)? [\w+-]+ ?/;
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
        <p class="muted">PostgreSQL's messages, newest first. Times are in your time zone.</p>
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
  const search = query.get("q") ?? "";
  const selection = new URLSearchParams({ filter, ...(search && { search }), ...(range && asQuery(range)) });
  const path = compute && url`/ogel/v1/projects/${project}/endpoints/${compute.id}/server-log`;
  const key = `${path}?${selection}`;
  // Where an older page of this selection ends.
  const [older, setOlder] = useState<{ key: string; to: string }>();
  const to = older?.key === key ? older.to : undefined;
  const page = new URLSearchParams({ ...Object.fromEntries(selection), ...(to && { to }), limit: String(LIMIT) });
  const everyS = filter === "all" && !search ? EVERY_S : FILTERED_EVERY_S;
  const log = useGet<ServerLog>(path && `${path}?${page}`, range || to ? 0 : everyS);
  const next = log.value && endOfOlder(log.value, range?.from);
  const { isValid, report } = useValidity();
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
        <SearchLog value={search} />
        {mayWriteData() && (
          <button type="button" class="button" onClick={() => setIsOpen(true)}>
            Set slow-statement threshold
          </button>
        )}
        <DownloadLog path={`${path}/download?${selection}`} name={`${compute.id}.log`} disabled={!isValid} />
      </div>
      <Validity.Provider value={report}>
        <ChooseRange range={range} />
      </Validity.Provider>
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
      <div class="row">
        <button type="button" class="button" disabled={!to} onClick={() => setOlder(undefined)}>
          Newest
        </button>
        <button type="button" class="button" disabled={!next} onClick={() => next && setOlder({ key, to: next })}>
          Older
        </button>
      </div>
      {isOpen && <Threshold project={project} branch={branch.id} close={() => setIsOpen(false)} />}
    </>
  );
}

/** The end of the page before a full one. It repeats the oldest millisecond, which can have further entries. */
function endOfOlder({ entries }: ServerLog, from = 0): string | undefined {
  const times = entries.flatMap(({ time }) => (time ? [Date.parse(time)] : []));
  if (entries.length < LIMIT || times.length === 0) return undefined;
  const oldest = Math.min(...times);
  const end = oldest < Math.max(...times) ? oldest + 1 : oldest;
  return end > from ? new Date(end).toISOString() : undefined;
}

function SearchLog({ value }: { value: string }) {
  const [typed, setTyped] = useState(value);
  useEffect(() => setTyped(value), [value]);
  useEffect(() => {
    const timer = setTimeout(() => setQuery("q", typed), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return <Search label="Search the log" placeholder="Text" value={typed} onInput={setTyped} />;
}

/** The prefix with its time in the browser's zone, which the fields of the range use too. */
function localPrefix(prefix: string, time?: string): string {
  if (!time) return prefix;
  const at = Date.parse(time);
  const local = `${wallTime(at).replace("T", " ")}${new Date(at).toISOString().slice(19, 23)} ${zoneAt(at)}`;
  return `${local} ${prefix.replace(TIME_IN_PREFIX, "")}`;
}

function Entries({ entries }: ServerLog) {
  const rows = entries.map(({ prefix, time, severity, message, details, duration_ms }, index) => (
    <li key={index} data-severity={severity}>
      <span class="muted">{localPrefix(prefix, time)}</span>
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
