import { url } from "../api";
import { useGet } from "../data";
import type { Database } from "../types";
import { useBranches } from "./branches";

interface BranchDatabases {
  databases: Database[];
  admin_role?: string;
  /** The role of an SQL session that names none, by database name. */
  default_roles?: Record<string, string>;
}

/** The databases and default roles of a branch, or of the default branch. Wakes no compute. */
export function useBranchDatabases(project: string, branch: string | undefined) {
  const { branches } = useBranches(project);
  const id = branch ?? branches[0]?.id;
  const path = id && url`/api/v2/projects/${project}/branches/${id}`;
  return { path, ...useGet<BranchDatabases>(path && `${path}/databases`) };
}

/** The administrative role, if a session would otherwise use the owner of the database, who may not see other roles. */
export function diagnosingRole(found: BranchDatabases | undefined, name: string | undefined): string | undefined {
  const database = name === undefined ? found?.databases[0] : found?.databases.find((one) => one.name === name);
  return database && found?.default_roles?.[database.name] === database.owner_name ? found.admin_role : undefined;
}
