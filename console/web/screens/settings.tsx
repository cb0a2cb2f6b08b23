import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { Loaded } from "../parts/failure";
import { isLocal } from "../parts/local";
import { OnBranch } from "../parts/on-branch";
import { may, onlyIf } from "../permissions";
import type { Endpoint, Limits, Project, StoredBranch } from "../types";
import { Budget } from "./settings/budget";
import { Delete } from "./settings/delete";
import { FixedDelete, FixedMemory, FixedName, FixedSleep } from "./settings/fixed";
import { Access } from "./settings/limits";
import { Name } from "./settings/name";
import { Postgres } from "./settings/postgres";
import { Publishing, Slots, publishes } from "./settings/publishing";
import { Sleep } from "./settings/sleep";
import { Memory } from "./settings/memory";

const EVERY_S = 30;

export default function Settings({ project: id }: Params) {
  const at = url`/api/v2/projects/${id}`;
  const project = useGet<{ project: Project }>(at, EVERY_S);
  const limits = useGet<Limits>(url`/ogel/v1/projects/${id}/limits`, EVERY_S);
  return (
    <Loaded got={project} what="The project" isScreen>
      {({ project }) => (
        <fieldset class="settings" {...onlyIf(may("write"))}>
          <h1>Settings</h1>
          {isLocal(project) ? <FixedName /> : <Name project={project} />}
          <Loaded got={limits} what="The limits">
            {(limits) => (
              <fieldset class="settings-limits" {...onlyIf(may("all"))}>
                <Budget project={id} limits={limits} isLocal={isLocal(project)} />
                <Access project={id} limits={limits} isLocal={isLocal(project)} />
              </fieldset>
            )}
          </Loaded>
          <Publishing project={project} />
          <OnBranch project={id}>
            {(branch) => (
              <>
                <div class="settings-part">
                  <div>
                    <h2>Compute</h2>
                    <p class="muted">The settings below apply to the selected branch.</p>
                  </div>
                  <strong><bdi>{branch.name}</bdi></strong>
                </div>
                <Compute key={branch.id} project={project} branch={branch} />
                {publishes(project) && <Slots key={`slots of ${branch.id}`} project={id} branch={branch.id} />}
              </>
            )}
          </OnBranch>
          {isLocal(project) ? <FixedDelete /> : <Delete project={project} />}
        </fieldset>
      )}
    </Loaded>
  );
}

function Compute({ project, branch }: { project: Project; branch: StoredBranch }) {
  const got = useGet<{ endpoints: Endpoint[] }>(url`/api/v2/projects/${project.id}/branches/${branch.id}/endpoints`, EVERY_S);
  return (
    <Loaded got={got} what="The compute">
      {({ endpoints }) => {
        const endpoint = endpoints.find((one) => one.type === "read_write") ?? endpoints[0];
        if (!endpoint) return <p class="muted">This branch has no compute: there is nothing to set.</p>;
        return (
          <>
            {isLocal(project) ? <FixedSleep endpoint={endpoint} isMain={branch.is_default} /> : <Sleep endpoint={endpoint} project={project.id} />}
            {isLocal(project) ? <FixedMemory /> : <Memory endpoint={endpoint.id} branch={branch.id} project={project.id} />}
            <Postgres endpoint={endpoint} project={project} />
          </>
        );
      }}
    </Loaded>
  );
}
