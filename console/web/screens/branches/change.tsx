import { useState } from "preact/hooks";
import { patch, url } from "../../api";
import { refresh } from "../../data";
import { FormDialog } from "../../parts/dialog";
import { Field, Select } from "../../parts/field";
import { restoreBranch } from "../../parts/restore-branch";
import { clockTime } from "../../parts/time";
import { toast } from "../../parts/toast";
import { stampedName } from "../../parts/branch-names";
import type { AboutBranch } from "./dialogs";
import { End, endIn } from "./end";

export function Rename({ project, branch, close }: AboutBranch) {
  const [name, setName] = useState(branch.name);
  const rename = async () => {
    const { problem } = await patch(url`/api/v2/projects/${project}/branches/${branch.id}`, { branch: { name: name.trim() } });
    if (problem) return problem;
    refresh(url`/ogel/v1/projects/${project}/branches`);
    close();
  };
  return (
    <FormDialog title="Rename branch" action="Rename" failure="Could not rename the branch" run={rename} close={close}>
      <Field label="Name" hint="Its address and connection strings stay.">
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required autofocus />
      </Field>
    </FormDialog>
  );
}

export function Expire({ project, branch, close }: AboutBranch) {
  const [end, setEnd] = useState<number | undefined>(branch.expires_at ? new Date(branch.expires_at).getTime() : endIn(7));
  const expire = async () => {
    const expires_at = end === undefined ? null : new Date(end).toISOString();
    const { problem } = await patch(url`/api/v2/projects/${project}/branches/${branch.id}`, { branch: { expires_at } });
    if (problem) return problem;
    refresh(url`/ogel/v1/projects/${project}/branches`);
    close();
    toast(end === undefined ? `${branch.name} stays` : `${branch.name} will be deleted ${clockTime(end)}`);
  };
  return (
    <FormDialog title="Branch expiration" action="Save" failure="Could not change the expiration" run={expire} close={close}>
      <p>The branch is deleted when it expires, but not before its child branches.</p>
      <End end={end} change={setEnd} />
    </FormDialog>
  );
}

/** What happens to what was written to the branch. */
type Fate = "keep" | "drop";

export function Reset({ project, branch, parent, close }: AboutBranch) {
  const [fate, setFate] = useState<Fate>("keep");
  const [name, setName] = useState(stampedName(branch.name, "before", Date.now()));
  const reset = async () => {
    const problem = await restoreBranch(project, { branch, source: { id: parent!.id }, keptAs: fate === "keep" ? name.trim() : undefined });
    if (problem) return problem;
    close();
    toast(`${branch.name} was reset to ${parent?.name}`);
  };
  return (
    <FormDialog title="Reset to parent" action="Reset branch" failure="The branch was not changed" run={reset} close={close}>
      <p>
        <strong>
          <bdi>{branch.name}</bdi>
        </strong>{" "}
        gets the data and roles that <bdi>{parent?.name}</bdi> has now. Its connection string is kept. Clients must reconnect.
      </p>
      <Select
        label="Current data"
        value={fate}
        options={[
          { value: "keep", name: "Keep it as a branch" },
          { value: "drop", name: "Keep it as a deleted branch, until that is purged" },
        ]}
        onChange={setFate}
      />
      {fate === "keep" && (
        <Field label="Name of that branch">
          <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required />
        </Field>
      )}
    </FormDialog>
  );
}
