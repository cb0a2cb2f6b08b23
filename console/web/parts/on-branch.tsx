import type { ComponentChildren } from "preact";
import { place, setQuery } from "../router";
import type { StoredBranch } from "../types";
import { useBranches } from "./branches";
import { Empty } from "./empty";
import { Loaded } from "./failure";

interface OnBranchProps {
  project: string;
  children: (branch: StoredBranch) => ComponentChildren;
}

/** What is about one branch: the one that the address names, else the default one. */
export function OnBranch({ project, children }: OnBranchProps) {
  const { got, branches } = useBranches(project);
  const wanted = place.value.query.get("branch");
  return (
    <Loaded got={got} what="The branches">
      {() => {
        const branch = wanted ? branches.find((one) => one.id === wanted || one.name === wanted) : branches[0];
        // Another one in its place could be changed by mistake.
        if (!branch) return <Gone />;
        return children(branch);
      }}
    </Loaded>
  );
}

function Gone() {
  const toDefault = (
    <button class="button" onClick={() => setQuery("branch", "")}>
      Show the default branch
    </button>
  );
  return (
    <Empty title="Branch not found" action={toDefault}>
      It may have been deleted, or have expired.
    </Empty>
  );
}
