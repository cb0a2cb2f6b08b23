// What the key of the login may do. The control plane decides; this only avoids offering what it would refuse.
import { session } from "./session";
import type { Right, StoredBranch } from "./types";

export type Permission = Right | "unrestricted";

const LEVELS: Right[] = ["read", "branches", "write", "all"];

/** Undefined if the console needs no login. */
export const currentKey = () => session.value?.key;

export const hasOnlyOwnBranches = () => currentKey()?.own_branches === true;

/** Such a key has no level, and only the screens with `onCall` in `routes.ts`. */
export const isOnCall = () => currentKey()?.on_call === true;

export function may(permission: Permission): boolean {
  const key = currentKey();
  if (!key) return true;
  if (key.on_call) return false;
  if (permission === "unrestricted") return key.right === "all" && !key.projects;
  return LEVELS.indexOf(key.right) >= LEVELS.indexOf(permission);
}

export const mayCreateProjects = () => may("write") && !currentKey()?.projects;

/** Otherwise SQL runs on a temporary copy. */
export const mayWriteData = () => may("write") || hasOnlyOwnBranches();

export const mayReadLog = () => mayWriteData() || currentKey()?.server_log === true;

export const mayChange = ({ is_default, is_protected }: StoredBranch) =>
  may(is_default || is_protected ? "write" : "branches");

export const mayRead = (branch: StoredBranch) => !hasOnlyOwnBranches() || mayChange(branch);

/** The attributes that disable a control unless it is permitted. */
export const onlyIf = (isPermitted: boolean) =>
  isPermitted ? {} : { disabled: true, title: "Your key does not permit this" };
