import { useState } from "preact/hooks";
import { stampedName } from "../../parts/branch-names";
import { FormDialog } from "../../parts/dialog";
import { Field } from "../../parts/field";
import { restoreBranch } from "../../parts/restore-branch";
import { toast } from "../../parts/toast";
import type { AboutBranch } from "./dialogs";
import { originsOf } from "./tree";

/** Undoes a restore: the branch gets the state that was kept of it. */
export function TakeState({ project, branch, branches, close }: AboutBranch) {
  const owner = originsOf(branches).owners.get(branch)!;
  const [name, setName] = useState(stampedName(owner.name, "undone", Date.now()));
  const run = async () => {
    const problem = await restoreBranch(project, { branch: owner, source: { id: branch.id }, keptAs: name.trim() });
    if (problem) return problem;
    close();
    toast(`${owner.name} was restored from ${branch.name}`);
  };
  return (
    <FormDialog title={`Reset ${owner.name} to this state?`} action={`Restore ${owner.name}`} failure={`${owner.name} was not changed`} run={run} close={close}>
      <p>
        <strong>
          <bdi>{owner.name}</bdi>
        </strong>{" "}
        gets the data and roles that <bdi>{branch.name}</bdi> has kept. Its connection string is kept. Clients must reconnect.
      </p>
      <Field label="Preserve the current state as">
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required />
      </Field>
    </FormDialog>
  );
}
