import { useState } from "preact/hooks";
import { post, url } from "../../api";
import { refresh } from "../../data";
import { stampedName } from "../../parts/branch-names";
import { FormDialog } from "../../parts/dialog";
import { Field } from "../../parts/field";
import { addressesAndPasswords, useIsLocal } from "../../parts/local";
import { restoreBranch } from "../../parts/restore-branch";
import { Restored } from "../../parts/restored";
import { clockTime, exactTime } from "../../parts/time";
import { may, mayChange, onlyIf } from "../../permissions";
import type { Created, StoredBranch } from "../../types";

const LIMIT = { limitMs: 120_000 };

interface TakeProps {
  project: string;
  branch: StoredBranch;
  at: number;
}

/** What was done, and what was there before. */
interface Done {
  /** A branch beside, or the branch itself. */
  made?: { id: string; name: string };
  kept?: string;
  at: number;
}

/** The preserved branch has the state of `endedAt`. */
type Ended = Done & { endedAt: number };

/** Takes a moment: beside what there is, or in its place. */
export function Take({ project, branch, at, restored }: TakeProps & { restored: () => void }) {
  const [asked, setAsked] = useState<"branch" | "restore">();
  const [done, setDone] = useState<Ended>();
  const finish = (done: Done) => {
    setAsked(undefined);
    setDone({ ...done, endedAt: Date.now() });
    if (done.kept) restored();
    refresh(url`/ogel/v1/projects/${project}`);
  };
  const props = { project, branch, at, finish, close: () => setAsked(undefined) };
  return (
    <section class="take" aria-label="Restore options">
      {done && <Result project={project} branch={branch} done={done} finish={finish} />}
      <div class="card">
        <h2>Restore to a new branch</h2>
        <p>
          A new branch with that state, to copy rows from or to try something. <bdi>{branch.name}</bdi> does not change.
        </p>
        <button class="button" onClick={() => setAsked("branch")} {...onlyIf(may("branches"))}>
          Create branch
        </button>
      </div>
      <div class="card">
        <h2>
          Restore <bdi>{branch.name}</bdi>
        </h2>
        {branch.is_protected ? (
          <p>
            It is protected, so it cannot be restored. <a href={url`/projects/${project}/branches?branch=${branch.id}`}>Branches</a> can change that.
          </p>
        ) : (
          <>
            <p>Restores in place and keeps the connection string. The current state is preserved as a branch, so you can undo this.</p>
            <button class="button danger" onClick={() => setAsked("restore")} {...onlyIf(mayChange(branch))}>
              Restore <bdi>{branch.name}</bdi>
            </button>
          </>
        )}
      </div>
      {asked === "branch" && <NewBranch {...props} />}
      {asked === "restore" && <Restore {...props} />}
    </section>
  );
}

interface FormProps extends TakeProps {
  finish: (done: Done) => void;
  close: () => void;
}

function NewBranch({ project, branch, at, finish, close }: FormProps) {
  const [name, setName] = useState(stampedName(branch.name, "", at));
  const create = async () => {
    const wanted = { name: name.trim(), parent_id: branch.id, parent_timestamp: new Date(at).toISOString() };
    const body = { branch: wanted, endpoints: [{ type: "read_write" }] };
    const { value, problem } = await post<Created>(url`/api/v2/projects/${project}/branches`, body, LIMIT);
    if (problem) return problem;
    finish({ made: value.branch, at });
  };
  return (
    <FormDialog title="Restore to a new branch" action="Create branch" failure="The branch was not created" run={create} close={close}>
      <p>
        It has all data of {exactTime(at)}, with the roles of that time, and is suspended when idle.
      </p>
      <NameField label="Name" name={name} setName={setName} />
    </FormDialog>
  );
}

function NameField({ label, name, setName }: { label: string; name: string; setName: (name: string) => void }) {
  return (
    <Field label={label}>
      <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required autofocus />
    </Field>
  );
}

function Restore({ project, branch, at, finish, close }: FormProps) {
  const [name, setName] = useState(stampedName(branch.name, "before", Date.now()));
  const isAwake = branch.endpoints.some((one) => one.is_awake);
  const isLocal = useIsLocal(project);
  const restore = async () => {
    const kept = name.trim();
    const problem = await restoreBranch(project, { branch, source: { id: branch.id, at }, keptAs: kept });
    if (problem) return problem;
    finish({ kept, at });
  };
  return (
    <FormDialog title={`Restore ${branch.name}?`} action={`Restore ${branch.name}`} failure="The branch was not changed" run={restore} close={close}>
      <ul class="take-list">
        <li>
          <bdi>{branch.name}</bdi> will be restored to <strong>{exactTime(at)}</strong>.
        </li>
        <li>Later changes remain only in the branch named below.</li>
        <li>{isAwake ? "Open connections are closed, and clients must reconnect." : "The compute is not running, so no client is interrupted."} {addressesAndPasswords(isLocal)}.</li>
      </ul>
      <NameField label="Preserve the current state as" name={name} setName={setName} />
    </FormDialog>
  );
}

interface ResultProps extends Pick<TakeProps, "project" | "branch"> {
  done: Ended;
  finish: (done: Done) => void;
}

function Result({ project, branch, done: { made, kept, at, endedAt }, finish }: ResultProps) {
  return (
    <div class="card take-done" role="status">
      {made ? (
        <>
          <p>
            <strong>
              <bdi>{made.name}</bdi>
            </strong>{" "}
            is ready, as <bdi>{branch.name}</bdi> was at {exactTime(at)}.
          </p>
          <a class="button" href={url`/projects/${project}/connect?branch=${made.id}`}>
            Connect to it
          </a>
        </>
      ) : (
        <Restored project={project} branch={branch} kept={kept!} undone={(kept) => finish({ kept, at: endedAt })}>
          as it was at {clockTime(at)}
        </Restored>
      )}
    </div>
  );
}
