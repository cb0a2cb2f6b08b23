import { useState } from "preact/hooks";
import type { Problem } from "../../api";
import { FormDialog } from "../../parts/dialog";
import { duration } from "../../parts/time";
import type { StoredBranch, Upgrade } from "../../types";

interface ConfirmUpgradeProps {
  branch: StoredBranch;
  to: number;
  /** The newest rehearsal that has succeeded. */
  tried?: Upgrade;
  begin: (noReindex: boolean) => Promise<Problem | undefined>;
  close: () => void;
}

export function ConfirmUpgrade({ branch, to, tried, begin, close }: ConfirmUpgradeProps) {
  const [rebuilds, setRebuilds] = useState(true);
  const run = async () => {
    const problem = await begin(!rebuilds);
    if (!problem) close();
    return problem;
  };
  return (
    <FormDialog
      title={`Upgrade to PostgreSQL ${to}`}
      action="Upgrade branch"
      failure="The upgrade has not begun"
      run={run}
      close={close}
    >
      <div class="prose">
        <p>
          Clients of <bdi>{branch.name}</bdi> wait meanwhile, and transactions that stay open are ended.{" "}
          {tried?.pause_ms === undefined
            ? "No trial upgrade has been run."
            : `On a copy the pause was ${duration(tried.pause_ms)}.`}
        </p>
        <p>
          The state from before is kept as a branch with PostgreSQL {branch.pg_version}. What is written afterwards is
          not in it.
        </p>
      </div>
      <label class="row">
        <input type="checkbox" checked={rebuilds} onChange={(event) => setRebuilds(event.currentTarget.checked)} />
        Rebuild the indexes that need it, in the background
      </label>
    </FormDialog>
  );
}
