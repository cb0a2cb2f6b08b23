import { Fragment } from "preact";
import { useEffect } from "preact/hooks";
import { url } from "../api";
import { useAnswer, useGet } from "../data";
import type { Params } from "../params";
import { Loaded } from "../parts/failure";
import { OnBranch } from "../parts/on-branch";
import type { Project, StoredBranch } from "../types";
import { type History, loadHistory } from "./restore/history";
import { Moment } from "./restore/moment";
import { Transactions } from "./restore/transactions";

const OLD_MS = 60_000;

export default function Restore({ project }: Params) {
  const got = useGet<{ project: Project }>(url`/api/v2/projects/${project}`);
  return (
    <div class="stack">
      <header>
        <h1>Point-in-time restore</h1>
        <p class="muted">Undo one transaction, or restore the whole branch to an earlier time. Both can be reversed.</p>
      </header>
      <Loaded got={got} what="The project">
        {({ project: { created_at } }) => (
          <OnBranch project={project}>
            {(branch) => (
              <Fragment key={branch.id}>
                <OfBranch project={project} branch={branch} since={new Date(created_at).getTime()} />
                <Transactions project={project} branch={branch.id} />
              </Fragment>
            )}
          </OnBranch>
        )}
      </Loaded>
    </div>
  );
}

/** Before a project was made, nothing was. */
function OfBranch({ project, branch, since }: { project: string; branch: StoredBranch; since: number }) {
  const path = url`/ogel/v1/projects/${project}/branches/${branch.id}/wal`;
  const got = useAnswer<History>(path, () => loadHistory(project, branch.id, since));
  useEffect(() => {
    // Whoever comes back wants to see what has been written since.
    const returned = () => void (document.visibilityState === "visible" && got.at && Date.now() - got.at > OLD_MS && got.reload());
    document.addEventListener("visibilitychange", returned);
    return () => document.removeEventListener("visibilitychange", returned);
  }, [got.at, got.reload]);
  return (
    <Loaded got={got} what="The history">
      {(history) => <Moment project={project} branch={branch} history={history} loadedAt={got.at!} reload={got.reload} />}
    </Loaded>
  );
}
