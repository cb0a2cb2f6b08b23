import { useState } from "preact/hooks";
import { useGet } from "../data";
import type { SessionWanted } from "../sql";
import type { Role } from "../types";
import { useBranchDatabases } from "./branch-databases";
import { useBranches } from "./branches";
import { mainCompute } from "./compute";
import { Select } from "./field";

export type Place = Pick<SessionWanted, "branch" | "database" | "role">;

/** Whether SQL would find a branch awake. Not known before the control plane has said so since the screen was opened: what it said earlier may wake one. */
export function useAwake(project: string, branch: string | undefined): boolean | undefined {
  const [since] = useState(Date.now);
  const { value, at } = useBranches(project).got;
  if (!value || !at || at < since) return undefined;
  const found = value.branches.find((one) => (branch ? one.id === branch : one.is_default));
  return (found && mainCompute(found)?.is_awake) ?? false;
}

interface ChooseProps {
  project: string;
  /** What is left out is the usual: the default branch, its first database, the default role of that. */
  place: Place;
  onChange: (change: Place) => void;
  /** A role can be chosen, too. */
  hasRole?: boolean;
  disabled?: boolean;
}

/** Where SQL goes. Asks only the control plane. */
export function ChooseDatabase({ project, place, onChange, hasRole, disabled }: ChooseProps) {
  const { path: of, value } = useBranchDatabases(project, place.branch);
  const databases = value?.databases ?? [];
  const roles = useGet<{ roles: Role[] }>(hasRole && of ? `${of}/roles` : undefined).value?.roles ?? [];
  const database = place.database ?? databases[0]?.name;
  const role = place.role ?? (database && value?.default_roles?.[database]);
  const names = (all: { name: string }[]) => all.map(({ name }) => ({ value: name, name }));
  return (
    <fieldset class="choose-database" disabled={disabled}>
      <legend class="sr-only">Database</legend>
      <Select label="Database" value={database ?? ""} options={withOwn(names(databases), database)} onChange={(name) => onChange({ database: name, role: undefined })} />
      {hasRole && <Select label="Role" value={role ?? ""} options={withOwn(names(roles), role)} onChange={(name) => onChange({ role: name })} />}
    </fieldset>
  );
}

/** What is chosen stays in the list, also when it has gone, or the list is not there yet. */
function withOwn(options: { value: string; name: string }[], own: string | undefined) {
  return own === undefined || options.some(({ value }) => value === own) ? options : [{ value: own, name: own }, ...options];
}
