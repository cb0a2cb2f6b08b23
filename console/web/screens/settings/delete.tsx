import { useState } from "preact/hooks";
import { remove, url } from "../../api";
import { refresh, useGet } from "../../data";
import { bytes } from "../../parts/amounts";
import { WayBack } from "../../parts/deleted";
import { Confirm } from "../../parts/dialog";
import { toast } from "../../parts/toast";
import { typeable } from "../../parts/typeable";
import { may, onlyIf } from "../../permissions";
import { go } from "../../router";
import type { OverviewPage, Project } from "../../types";

const LIMIT_MS = 120_000;

export function Delete({ project }: { project: Project }) {
  const [isAsking, setIsAsking] = useState(false);
  const card = useGet<OverviewPage>(url`/ogel/v1/overview?project=${project.id}`).value?.projects[0];
  const run = async () => {
    const { problem } = await remove(url`/api/v2/projects/${project.id}`, { limitMs: LIMIT_MS });
    if (problem) return problem;
    go("/");
    toast(`Project ${project.name} was deleted`);
    refresh("/ogel/v1/");
  };
  const size = card?.size_bytes === undefined ? "" : ` with ${bytes(card.size_bytes)} of data`;
  const branches = !card ? "all branches" : card.branches === 1 ? `its branch${size}` : `all ${card.branches} branches, the default one${size}`;
  return (
    <section class="settings-part" aria-label="Delete project">
      <div>
        <h2>Delete project</h2>
        <p class="muted">With all branches, snapshots and their history. A protected branch keeps it from being deleted.</p>
      </div>
      <div>
        <button class="button danger" onClick={() => setIsAsking(true)} {...onlyIf(may("all"))}>
          Delete project
        </button>
      </div>
      {isAsking && (
        <Confirm title="Delete project?" name={typeable(project.name, project.id)} action="Delete project" run={run} close={() => setIsAsking(false)}>
          <p>
            <strong><bdi>{project.name}</bdi></strong> is deleted: {branches}, all databases, roles, snapshots and the history.
          </p>
          <WayBack project={project.id} where="Projects" />
          <p>Clients are disconnected immediately. Its usage stays on this month's bill.</p>
        </Confirm>
      )}
    </section>
  );
}
