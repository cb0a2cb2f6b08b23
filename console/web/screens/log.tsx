import { useEffect, useRef, useState } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { Empty } from "../parts/empty";
import { Failure, Loaded } from "../parts/failure";
import { RowActions } from "../parts/row-actions";
import { type Column, Table } from "../parts/table";
import { Clock, duration } from "../parts/time";
import { place, setQuery } from "../router";
import type { Branch, LogEntry } from "../types";
import { Commands } from "./log/commands";
import { useLog } from "./log/entries";
import { Filter } from "./log/filter";
import { type Folded, fold, nobody, text, told } from "./log/words";

/** What was done, the newest first: everywhere, or in one project. */
export default function Log({ project: id }: Params) {
  const filter = place.value.query.get("project") ?? "";
  const project = id || filter;
  const { got, more, isComplete, problem } = useLog(project);
  const [asked, setAsked] = useState<LogEntry>();
  const branches = useGet<{ branches: Branch[] }>(id ? url`/api/v2/projects/${id}/branches` : undefined).value?.branches;
  const find = (entry: LogEntry) => branches?.find((one) => one.id === entry.branch);
  return (
    <div class="stack log">
      <header class="head">
        <div>
          <h1>Operations</h1>
          <p class="muted">Completed operations, including automatic ones. The audit log lists the requests of each key.</p>
        </div>
        {!id && <Filter project={filter} />}
      </header>
      <Loaded got={got} what="The log">
        {(entries) => (
          <>
            {entries.length > 0 ? (
              <Table label="Log" rows={fold(entries)} columns={columns(!id, find, setAsked)} rowKey={(entry) => entry.id} rowHeight={44} />
            ) : (
              <Nothing project={id ? "" : filter} />
            )}
            {problem && <Failure what="Older entries could not be loaded" problem={problem} retry={more} />}
            {!problem && !isComplete && <More load={more} />}
          </>
        )}
      </Loaded>
      {asked && <Commands entry={asked} close={() => setAsked(undefined)} />}
    </div>
  );
}

function columns(hasProject: boolean, find: (entry: LogEntry) => Branch | undefined, ask: (entry: LogEntry) => void): Column<Folded>[] {
  const what: Column<Folded> = {
    name: "Action",
    width: "minmax(0, 5fr)",
    cell: (entry) => {
      const { deed, branch, rest } = told(entry, find(entry));
      return (
        <>
          {deed} {branch && <bdi>{branch}</bdi>} {rest}
          {entry.times && `, ${entry.times} times`}
          <span class="narrow small muted cut">
            <Clock at={entry.at} />
            {hasProject && (
              <>
                , <Project {...entry} />
              </>
            )}
          </span>
        </>
      );
    },
  };
  return [
    { name: "When", width: "132px", isWide: true, cell: (entry) => <Clock at={entry.at} /> },
    what,
    ...(hasProject ? [{ name: "Project", width: "minmax(0, 3fr)", isWide: true, cell: Project }] : []),
    { name: "Actor", width: "minmax(0, 2fr)", isWide: true, cell: ({ by }) => (by ? <bdi>{by}</bdi> : <span class="muted">{nobody()}</span>) },
    { name: "Duration", width: "84px", isNumber: true, isWide: true, cell: ({ ms }) => duration(ms) },
    {
      name: "Commands",
      width: "92px",
      isNumber: true,
      cell: (entry) => (
        <RowActions>
          <button class="button quiet" aria-label={`Show commands: ${text(told(entry, find(entry)))}`} onClick={() => ask(entry)}>
            Show
          </button>
        </RowActions>
      ),
    },
  ];
}

function Project({ project, project_name, former_project_name }: LogEntry) {
  return project_name === undefined ? (
    <span class="muted" title={project}>
      <bdi>{former_project_name ?? project}</bdi>, deleted
    </span>
  ) : (
    <a href={url`/projects/${project}`}>
      <bdi>{project_name}</bdi>
    </a>
  );
}

function Nothing({ project }: { project: string }) {
  if (!project) return <Empty title="No entries yet">Manual and automatic operations on projects are recorded here.</Empty>;
  const all = (
    <button class="button" onClick={() => setQuery("project", "")}>
      Show all
    </button>
  );
  return (
    <Empty title="No entries for this project" action={all}>
      Enter the full name or ID. For a deleted project, use the ID.
    </Empty>
  );
}

/** Loads older entries whenever it is in view; `load` is another one when that is done. */
function More({ load }: { load: () => void }) {
  const element = useRef<HTMLParagraphElement>(null);
  useEffect(() => {
    // A busy page is told of several changes at once: the last one counts.
    const seen = new IntersectionObserver((changes) => changes.at(-1)!.isIntersecting && load(), { rootMargin: "600px" });
    seen.observe(element.current!);
    return () => seen.disconnect();
  }, [load]);
  return (
    <p ref={element} class="muted">
      Loading older entries…
    </p>
  );
}
