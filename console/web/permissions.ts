// What the key of the login may do. The control plane decides; this only avoids offering what it would refuse.
import { session } from "./session";
import type { Right, StoredBranch } from "./types";

export type Permission = Right | "unrestricted";

const LEVELS: Right[] = ["read", "branches", "write", "all"];

/** Undefined if the console needs no login. */
export const currentKey = () => session.value?.key;

export const hasOnlyOwnBranches = () => currentKey()?.own_branches === true;

export function may(permission: Permission): boolean {
  const key = currentKey();
  if (!key) return true;
  if (permission === "unrestricted") return key.right === "all" && !key.projects;
  return LEVELS.indexOf(key.right) >= LEVELS.indexOf(permission);
}

export const mayCreateProjects = () => may("write") && !currentKey()?.projects;

/** Otherwise SQL runs on a temporary copy. */
export const mayWriteData = () => may("write") || hasOnlyOwnBranches();

export const mayChange = ({ is_default, is_protected }: StoredBranch) =>
  may(is_default || is_protected ? "write" : "branches");

export const mayRead = (branch: StoredBranch) => !hasOnlyOwnBranches() || mayChange(branch);

/** The attributes that disable a control unless it is permitted. */
export const onlyIf = (isPermitted: boolean) =>
  isPermitted ? {} : { disabled: true, title: "Your key does not permit this" };
