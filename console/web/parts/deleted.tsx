// What was deleted and can be taken back: the list, and the words for it before something is deleted.
import { useState } from "preact/hooks";
import { consequence, post, remove, url } from "../api";
import { refresh, useGet } from "../data";
import { may, onlyIf } from "../permissions";
import type { AllDeleted, Deleted, Undeleted } from "../types";
import { Bytes } from "./amounts";
import { Confirm } from "./dialog";
import { RowActions } from "./row-actions";
import { type Column, Table } from "./table";
import { Ago, Clock } from "./time";
import { toast } from "./toast";
import { typeable } from "./typeable";

export const DELETED = "/ogel/v1/deleted";
const CHANGE = { limitMs: 120_000 };
const EVERY_S = 60;

const pathOf = (project?: string) => DELETED + (project ? url`?project=${project}` : "?kind=project");

/** The deleted projects; or the deleted branches and snapshots of one project. */
const useDeleted = (project?: string) => useGet<AllDeleted>(pathOf(project), EVERY_S);

function span(seconds: number): string {
  if (seconds >= 2 * 86_400) return `${Math.floor(seconds / 86_400)} days`;
  if (seconds >= 2 * 3600) return `${Math.floor(seconds / 3600)} hours`;
  return seconds >= 120 ? `${Math.floor(seconds / 60)} minutes` : `${seconds} s`;
}

/** What becomes of something of this project that is deleted now. `where` is the screen that lists it then. */
export function WayBack({ project, where }: { project: string; where: string }) {
  const keep = useDeleted(project).value?.keep_s;
  if (keep === undefined) return <p>Checking whether this can be undone.</p>;
  if (keep === 0) return <p>This is permanent: soft deletion is disabled on this cluster.</p>;
  return (
    <p>
      For {span(keep)} it can be undeleted under {where}, and its data is billed. Then it is lost permanently.
    </p>
  );
}

function changed(): void {
  refresh("/ogel/v1/");
  refresh("/api/v2/projects");
}

async function undelete({ project, id, name }: Deleted): Promise<void> {
  const { value, problem } = await post<Undeleted>(url`/ogel/v1/projects/${project}/deleted/${id}/undelete`, undefined, CHANGE);
  changed();
  if (problem) toast(`${consequence(problem, `${name} was not undeleted`)}: ${problem.message}`, "problem");
  else toast(value.was ? `${name} was undeleted as ${value.name}, because its name is in use` : `${name} was undeleted`);
}

const TO_UNDELETE = { project: "all", snapshot: "write", branch: "branches" } as const;

function columns(purge: (one: Deleted) => void): Column<Deleted>[] {
  const actions = (one: Deleted) => (
    <RowActions>
      <button class="button quiet" aria-label={`Undelete ${one.kind} ${one.name}`} onClick={() => void undelete(one)} {...onlyIf(may(TO_UNDELETE[one.kind]))}>
        Undelete
      </button>
      <button class="button quiet" aria-label={`Delete permanently: ${one.kind} ${one.name}`} onClick={() => purge(one)} {...onlyIf(may("all"))}>
        Delete permanently
      </button>
    </RowActions>
  );
  return [
    { name: "Name", width: "minmax(0, 1fr)", cell: (one) => <bdi>{one.name}</bdi> },
    { name: "Kind", width: "84px", isWide: true, cell: (one) => one.kind },
    { name: "Size", width: "72px", isWide: true, isNumber: true, cell: (one) => <Bytes size={one.size_bytes ?? undefined} /> },
    { name: "Deleted", width: "100px", isWide: true, isNumber: true, cell: (one) => <Ago at={one.deleted_at} /> },
    { name: "Kept until", width: "140px", isWide: true, isNumber: true, cell: (one) => <Clock at={one.kept_until} /> },
    { name: "Actions", width: "220px", isNumber: true, cell: actions },
  ];
}

/** Nothing while nothing is deleted; else a button that opens the list. */
export function DeletedList({ project }: { project?: string }) {
  const got = useDeleted(project);
  const [isOpen, setIsOpen] = useState(false);
  const [doomed, purge] = useState<Deleted>();
  const all = got.value?.deleted ?? [];
  if (all.length === 0) return null;
  const run = async () => {
    const { problem } = await remove(url`/ogel/v1/projects/${doomed!.project}/deleted/${doomed!.id}`, CHANGE);
    changed();
    if (!problem) toast(`${doomed!.name} was permanently deleted`);
    return problem;
  };
  return (
    <section class="stack" aria-label="Deleted">
      <div class="row">
        <button class="button" aria-expanded={isOpen} onClick={() => setIsOpen(!isOpen)}>
          {all.length.toLocaleString("en")} deleted, can be undeleted
        </button>
      </div>
      {isOpen && <Table label="Deleted" rows={all} columns={columns(purge)} rowKey={(one) => one.id} />}
      {doomed && (
        <Confirm title={`Delete ${doomed.kind} permanently?`} name={typeable(doomed.name, doomed.id)} action="Delete permanently" run={run} close={() => purge(undefined)}>
          <p>
            <strong><bdi>{doomed.name}</bdi></strong> will be deleted with all its data. This cannot be undone.
          </p>
        </Confirm>
      )}
    </section>
  );
}
