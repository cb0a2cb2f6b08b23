import { useState } from "preact/hooks";
import { named, post, url } from "../api";
import { refresh, useGet } from "../data";
import type { Params } from "../params";
import { AddCompute } from "../parts/add-compute";
import { Confirm } from "../parts/dialog";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Select } from "../parts/field";
import { useIsLocal } from "../parts/local";
import { OnBranch } from "../parts/on-branch";
import { Segments } from "../parts/segments";
import { toast } from "../parts/toast";
import { may, onlyIf } from "../permissions";
import { place, setQuery } from "../router";
import type { Database, Role, StoredBranch } from "../types";
import { Snippets } from "./connect/snippets";
import { parse } from "./connect/templates";
import { Test } from "./connect/test";

export default function Connect({ project }: Params) {
  return (
    <div class="stack">
      <h1>Connect</h1>
      <OnBranch project={project}>{(branch) => (branch.endpoints.length > 0 ? <ToBranch key={project} project={project} branch={branch} /> : <NoCompute project={project} branch={branch} />)}</OnBranch>
    </div>
  );
}

function NoCompute({ project, branch }: { project: string; branch: StoredBranch }) {
  return (
    <Empty title="This branch has no compute" action={<AddCompute project={project} branch={branch} />}>
      Clients can connect when it has one.
    </Empty>
  );
}

/** The one that the address names, or the first if it names none. Another must not replace a missing one. */
function chosen<T>(name: string, all: readonly T[], id: (one: T) => string): T | undefined {
  const wanted = place.value.query.get(name);
  return wanted === null ? all[0] : all.find((one) => id(one) === wanted);
}

function ToBranch({ project, branch }: { project: string; branch: StoredBranch }) {
  const of = url`/api/v2/projects/${project}/branches/${branch.id}`;
  const databases = useGet<{ databases: Database[] }>(`${of}/databases`);
  const roles = useGet<{ roles: Role[] }>(`${of}/roles`);
  return (
    <Loaded got={databases} what="The databases">
      {({ databases }) => (
        <Loaded got={roles} what="The roles">
          {({ roles }) => {
            const database = chosen("database", databases, (one) => one.name);
            const owner = roles.find((one) => one.name === database?.owner_name);
            const role = chosen("role", owner ? [owner, ...roles.filter((one) => one !== owner)] : roles, (one) => one.name);
            return (
              <>
                <div class="connect-choice">
                  <Select label="Database" value={database?.name ?? ""} options={databases.map((one) => one.name)} onChange={(name) => setQuery("database", name)} />
                  <Select label="Role" value={role?.name ?? ""} options={roles.map((one) => one.name)} onChange={(name) => setQuery("role", name)} />
                </div>
                {database && role ? (
                  <AsRole key={JSON.stringify([branch.id, role.name])} project={project} branch={branch} database={database.name} role={role.name} />
                ) : databases.length > 0 && roles.length > 0 ? (
                  <Empty title={database ? "Role not found" : "Database not found"}>This branch does not have the one that the link names. Select another.</Empty>
                ) : (
                  <Empty title="This branch cannot accept connections yet">It needs a database and a role.</Empty>
                )}
              </>
            );
          }}
        </Loaded>
      )}
    </Loaded>
  );
}

interface AsRoleProps {
  project: string;
  branch: StoredBranch;
  database: string;
  role: string;
}

const WAYS = [
  { value: false, name: "Direct" },
  { value: true, name: "Pooled" },
];

/** A branch of `ogel up` has two addresses. */
function Way({ isPooled }: { isPooled: boolean }) {
  return (
    <div class="connect-way">
      <Segments label="Address" options={WAYS} value={isPooled} onChange={(wanted) => setQuery("pooled", wanted ? "1" : "")} />
      <p class="muted">
        {isPooled
          ? "Through the proxy, with a password: thousands of clients share a few connections, and SQL can come over HTTP."
          : "The branch's own port: PostgreSQL itself, for programs on its machine. It asks for no password, unless OGEL_AUTH was set."}
      </p>
    </div>
  );
}

function AsRole({ project, branch, database, role }: AsRoleProps) {
  const isLocal = useIsLocal(project);
  const isPooled = isLocal === true && place.value.query.has("pooled");
  const wanted = url`/api/v2/projects/${project}/connection_uri?branch_id=${branch.id}&database_name=${database}&role_name=${role}&optional_password=true`;
  const path = isLocal === undefined ? undefined : wanted + (isPooled ? "&pooled=true" : "");
  const uri = useGet<{ uri: string }>(path);
  const [isResetting, setIsResetting] = useState(false);
  const reset = async () => {
    const { problem } = await post(`${named(url`/api/v2/projects/${project}/branches/${branch.id}/roles`, role)}/reset_password`);
    if (problem) return problem;
    toast(`${role} has a new password`);
    refresh(url`/api/v2/projects/${project}/connection_uri`);
  };
  const renew = (
    <button class="button" onClick={() => setIsResetting(true)} {...onlyIf(may("write"))}>
      Set new password
    </button>
  );
  const endpoint = branch.endpoints.find((one) => !one.is_read_only)?.id;
  return (
    <>
      {isLocal && <Way isPooled={isPooled} />}
      {uri.problem?.code === "PASSWORD_UNKNOWN" ? (
        <Empty title={isLocal ? `No password of ${role} is known` : `${role} has no password`} action={renew}>
          {isLocal ? "The proxy requires a password. Direct connections are not affected." : "The proxy requires one."}
        </Empty>
      ) : (
        <Loaded got={uri} what="The connection string">
          {({ uri }) => (
            <>
              <Snippets uri={uri} />
              {(!isLocal || isPooled) && !parse(uri).password && (
                <p class="muted">The password of this role is not stored, because it was imported or set with SQL. Add the existing password, or set a new one.</p>
              )}
              <div class="connect-foot">
                <Test key={path} project={project} endpoint={endpoint} wanted={{ branch: branch.id, database, role }} />
                {(!isLocal || isPooled) && renew}
              </div>
            </>
          )}
        </Loaded>
      )}
      {isResetting && (
        <Confirm title="Set a new password?" action="Set new password" run={reset} close={() => setIsResetting(false)}>
          <p>
            Programs that connect as <strong>{role}</strong>{isLocal && " through the proxy"} must use the new password. Open connections are not closed.
          </p>
        </Confirm>
      )}
    </>
  );
}
