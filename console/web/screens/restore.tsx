import { useEffect } from "preact/hooks";
import { url } from "../api";
import { useAnswer, useGet } from "../data";
import type { Params } from "../params";
import { Loaded } from "../parts/failure";
import { OnBranch } from "../parts/on-branch";
import { Tabs } from "../parts/tabs";
import { place, setQuery } from "../router";
import type { Project, StoredBranch } from "../types";
import { type History, loadHistory } from "./restore/history";
import { Moment } from "./restore/moment";
import { Transactions } from "./restore/transactions";

const OLD_MS = 60_000;
const VIEWS = [
  { id: "", name: "Restore the branch" },
  { id: "undo", name: "Undo a transaction" },
];

export default function Restore({ project }: Params) {
  const got = useGet<{ project: Project }>(url`/api/v2/projects/${project}`);
  const view = place.value.query.get("view") === "undo" ? "undo" : "";
  return (
    <div class="stack">
      <header>
        <h1>Point-in-time restore</h1>
        <p class="muted">Restore the whole branch to an earlier time, or undo one transaction. Both can be reversed.</p>
      </header>
      <Loaded got={got} what="The project">
        {({ project: { created_at } }) => (
          <OnBranch project={project}>
            {(branch) => (
              <div key={branch.id}>
                <Tabs label="Kind of recovery" tabs={VIEWS} shown={view} show={(id) => setQuery("view", id)}>
                  <div class="stack restore-view">
                    {view === "undo" ? (
                      <Transactions project={project} branch={branch.id} />
                    ) : (
                      <OfBranch project={project} branch={branch} since={new Date(created_at).getTime()} />
                    )}
                  </div>
                </Tabs>
              </div>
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
  const got = useAnswer<History>(path, () => loadHistory(project, branch.id, since), 0, { isKept: false });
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
