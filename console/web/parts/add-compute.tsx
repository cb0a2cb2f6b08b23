import { useState } from "preact/hooks";
import { consequence, post, url } from "../api";
import { refresh } from "../data";
import { may, onlyIf } from "../permissions";
import type { StoredBranch } from "../types";
import { toast } from "./toast";

/** Gives a primary to a branch that has none, such as the one that a restore has kept. */
export function AddCompute({ project, branch }: { project: string; branch: StoredBranch }) {
  const [isRunning, setIsRunning] = useState(false);
  const add = async () => {
    setIsRunning(true);
    const endpoint = { branch_id: branch.id, type: "read_write" };
    const { problem } = await post(url`/api/v2/projects/${project}/endpoints`, { endpoint }, { limitMs: 120_000 });
    setIsRunning(false);
    if (problem) toast(`${consequence(problem, "No compute was added")}: ${problem.message}`, "problem");
    else toast(`${branch.name} can be connected to now`);
    refresh(url`/ogel/v1/projects/${project}/branches`);
  };
  return (
    <button type="button" class="button" disabled={isRunning} onClick={add} {...onlyIf(may("write"))}>
      Add compute
    </button>
  );
}
