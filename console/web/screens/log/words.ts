// Entries of the log as people say them, and as `ogel` commands.
import { url } from "../../api";
import { session } from "../../session";
import type { Branch, LogEntry } from "../../types";

/** A sentence without its subject; the branch stands in the middle or at the end. */
interface Told {
  deed: string;
  branch?: string;
  rest?: string;
}

/** `/api/v2` has few words: what copies a branch's state is one action there, whatever it is for. `meaning` tells them apart. */
export function told(entry: LogEntry, found?: Branch): Told {
  const { action, branch, branch_name, former_branch_name } = entry;
  const named = branch_name ?? former_branch_name ?? branch;
  switch (action) {
    case "create_timeline":
      return { deed: "Created the project" };
    case "start_compute":
      return { deed: "Started", branch: named };
    case "suspend_compute":
      return { deed: "Suspended", branch: named };
    case "stop_compute":
      return { deed: "Stopped", branch: named };
    case "apply_config":
      return { deed: "Changed roles or databases of", branch: named };
    case "upgrade_branch":
      return { deed: "Upgraded", branch: named };
    case "rehearse_upgrade":
      return { deed: "Ran a trial upgrade of", branch: named };
    case "drop_slot":
      return { deed: "Dropped a replication slot of", branch: named };
    case "create_branch":
      return { deed: found ? MEANT[meaning(entry, found)] : "Created or restored", branch: named };
    case "create_snapshot":
      return { deed: "Created a snapshot of", branch: named };
    case "delete_branch":
      return { deed: "Deleted", branch: named };
    case "delete_timeline":
      // The branch is still there when only a snapshot of it is gone.
      return branch_name === undefined ? { deed: "Deleted", branch: named } : { deed: "Deleted a snapshot of", branch: named };
    case "delete_project":
      return { deed: "Deleted the project" };
    case "undelete_project":
      return { deed: "Undeleted the project" };
    case "undelete_branch":
      return { deed: "Undeleted", branch: named };
    case "undelete_snapshot":
      return { deed: "Undeleted a snapshot" };
    case "delete_for_good":
      return named ? { deed: "Deleted", branch: named, rest: "permanently" } : { deed: "Deleted a snapshot permanently" };
    default:
      return { deed: sentence(action), branch: named };
  }
}

const MEANT = { created: "Created", restored: "Restored", other: "Restored or saved" };

/** Who it was when no key is named. Without a login nobody knows whether it was somebody at the console. */
export const nobody = () => (session.value?.needs_login ? "automatic" : "automatic, or this console");

export const text = ({ deed, branch, rest }: Told) => [deed, branch, rest].filter(Boolean).join(" ");

/** Of an action that is newer than this console: `copy_branch` is "Copy branch". */
function sentence(action: string): string {
  const words = action.replaceAll("_", " ");
  return words.charAt(0).toUpperCase() + words.slice(1);
}

/** An entry, and how often the same was done right before it. */
export type Folded = LogEntry & { times?: number };

/** A program that makes five roles is one line: the log does not keep which. */
export function fold(entries: readonly LogEntry[]): Folded[] {
  const folded: Folded[] = [];
  for (const entry of entries) {
    const last = folded.at(-1);
    const isSame = last && entry.action === "apply_config" && last.action === entry.action && last.branch === entry.branch && last.by === entry.by;
    if (isSame) last.times = (last.times ?? 1) + 1;
    else folded.push({ ...entry });
  }
  return folded;
}

export interface Command {
  name: string;
  text: string;
}

const again = (text: string): Command => ({ name: "Repeat", text });
const back = (text: string): Command => ({ name: "Undo", text });
const undo = (text: string): Command => ({ name: "Undo, with all that was written since", text });

/** The argument of a shell. */
const quoted = (text: string) => `'${text.replaceAll("'", `'\\''`)}'`;

/** Behind `-p`. Names that a shell or `ogel` takes for something else give way to the id. */
const projectOf = ({ project, project_name = "" }: LogEntry) => (/^[\p{L}\d][\p{L}\d\-_.]*$/u.test(project_name) && project_name !== "main" ? project_name : project);

/** Whether a branch keeps what another one was before it was restored, as the entry says. */
const isKept = ({ at, ms }: LogEntry, parent: Branch) => Math.abs(new Date(parent.created_at).getTime() - (new Date(at).getTime() - ms)) <= 2;

/** What does the same once more, or takes it back. `found`: the branch as it is now, if it is still there, and `parent` that of it. */
export function commands(entry: LogEntry, found?: Branch, parent?: Branch): Command[] {
  const { action, project, project_name, endpoint } = entry;
  // What is gone cannot be changed.
  if (project_name === undefined) return [];
  const compute = url`/projects/${project}/endpoints/${endpoint ?? ""}`;
  const [start, suspend] = [`ogel api -X POST ${compute}/start`, `ogel api -X POST ${compute}/suspend`];
  if (action === "start_compute" && endpoint) return [again(start), back(suspend)];
  if (action === "suspend_compute" && endpoint) return [again(suspend), back(start)];
  if (action === "stop_compute" && endpoint) return [back(start)];
  if (action === "create_timeline") return [again(`ogel project create ${quoted(project_name)}`), undo(`ogel project delete ${project}`)];
  if (action !== "create_branch" || !found) return [];
  const of = `-p ${projectOf(entry)}`;
  if (meaning(entry, found) === "created") {
    const from = parent ? ` --from ${quoted(parent.name)}` : "";
    return [again(`ogel branch create ${quoted(`${found.name}-2`)}${from} ${of}`), undo(`ogel branch delete ${quoted(found.name)} ${of}`)];
  }
  if (meaning(entry, found) === "restored" && parent && isKept(entry, parent)) {
    return [back(`ogel branch reset ${quoted(found.name)} --from ${quoted(parent.name)} ${of}`)];
  }
  return [];
}

/** What "create_branch" was, as the branch itself tells: it notes when it was made, and when it last got another state. */
export function meaning({ at, ms }: LogEntry, branch: Branch): "created" | "restored" | "other" {
  const began = new Date(at).getTime() - ms;
  const isThen = (time?: string) => time !== undefined && Math.abs(new Date(time).getTime() - began) <= 2;
  return isThen(branch.created_at) ? "created" : isThen(branch.last_reset_at) ? "restored" : "other";
}
