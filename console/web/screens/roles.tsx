import { url } from "../api";
import type { Params } from "../params";
import { OnBranch } from "../parts/on-branch";
import { Loaded } from "../parts/failure";
import { useIsLocal } from "../parts/local";
import { useGet } from "../data";
import type { Database, Role, StoredBranch } from "../types";
import { Databases } from "./roles/databases";
import { Roles } from "./roles/list";

const EVERY_S = 30;

export default function RolesAndDatabases({ project }: Params) {
  const isLocal = useIsLocal(project);
  return (
    <div class="stack">
      <h1>Roles and databases</h1>
      <OnBranch project={project}>
        {(branch) => (
          <>
            <p class="muted">{wakes(branch, isLocal)}</p>
            {isLocal && (
              <p class="muted">
                The superuser <code>postgres</code> and its database cannot be deleted. By default, only pooled connections require a password.
              </p>
            )}
            {isLocal !== undefined && <OfBranch key={branch.id} project={project} branch={branch} isLocal={isLocal} />}
          </>
        )}
      </OnBranch>
    </div>
  );
}

function wakes({ endpoints }: StoredBranch, isLocal?: boolean): string {
  const writer = endpoints.find((one) => !one.is_read_only);
  if (!writer) return "This branch has no primary compute: nothing can be changed here until it has one.";
  const when = isLocal ? "they were last loaded" : "it shut down";
  return writer.is_awake ? "The compute is running." : `The compute is not running. These lists date from when ${when}. A change wakes a suspended compute.`;
}

function OfBranch({ project, branch, isLocal }: { project: string; branch: StoredBranch; isLocal: boolean }) {
  const at = url`/api/v2/projects/${project}/branches/${branch.id}`;
  const databases = useGet<{ databases: Database[] }>(`${at}/databases`, EVERY_S);
  const roles = useGet<{ roles: Role[] }>(`${at}/roles`, EVERY_S);
  return (
    <Loaded got={databases} what="The databases">
      {({ databases }) => (
        <Loaded got={roles} what="The roles">
          {({ roles }) => (
            <>
              <Databases at={at} databases={databases} roles={roles} isLocal={isLocal} />
              <Roles at={at} project={project} branch={branch.id} databases={databases} roles={roles} isLocal={isLocal} />
            </>
          )}
        </Loaded>
      )}
    </Loaded>
  );
}
