// The project and branch selector at the top of every project screen.
import { signal } from "@preact/signals";
import { useLayoutEffect } from "preact/hooks";
import { url } from "./api";
import { openGoTo } from "./go-to";
import { addressWith } from "./parts/address";
import { useBranches } from "./parts/branches";
import { Icon } from "./parts/icon";
import { go, place } from "./router";
import type { Route } from "./routes";

interface Selection {
  /** Undefined selects the default branch. */
  branch?: string;
  select: (id: string) => void;
  disabled?: boolean;
}

/** Query parameters that name objects of one branch, which another branch may not have. */
const PER_BRANCH = { database: "", role: "", schema: "", table: "", statement: "", upgrade: "", compute: "" };

const override = signal<Selection | undefined>(undefined);

/** Binds the selector to the caller's state instead of the URL. A SQL tab needs this, because it has its own branch. */
export function useBranchSelection({ branch, select, disabled }: Selection): void {
  useLayoutEffect(() => {
    const own = { branch, select, disabled };
    override.value = own;
    return () => {
      if (override.peek() === own) override.value = undefined;
    };
  }, [branch, select, disabled]);
}

/** The current selection and its alternatives. `id` is that of a deleted branch too, so that no other replaces it. */
export function useSelection(project: string | undefined) {
  const { branches } = useBranches(project, 0);
  const selection: Selection = override.value ?? {
    branch: place.value.query.get("branch") || undefined,
    select: (branch) => go(addressWith({ ...PER_BRANCH, branch }), { replace: true }),
  };
  const { branch } = selection;
  const found = branch
    ? (branches.find((one) => one.id === branch) ?? branches.find((one) => one.name === branch))
    : branches[0];
  const id = found?.id ?? branch;
  /** A link to a screen that keeps the selection. Only SQL needs the default branch named: it would open the last tab. */
  const linkTo = ({ path }: Route) => {
    const isNamed = id && path.includes(":project") && (!found?.is_default || path.endsWith("/sql"));
    return path.replace(":project", encodeURIComponent(project ?? "")) + (isNamed ? url`?branch=${id}` : "");
  };
  return { ...selection, branches, id, linkTo };
}

interface SelectorProps {
  projectName: string;
  /** Undefined on a screen that ignores the selection. */
  selection?: ReturnType<typeof useSelection>;
}

export function Selector({ projectName, selection }: SelectorProps) {
  return (
    <div class="selector">
      <button type="button" class="button" aria-label={`Switch project: ${projectName}`} onClick={openGoTo}>
        <bdi class="cut">{projectName}</bdi> <Icon name="down" />
      </button>
      {selection && (
        <select
          aria-label="Branch"
          value={selection.id}
          disabled={selection.disabled}
          onChange={(event) => selection.select(event.currentTarget.value)}
        >
          {!selection.branches.some((one) => one.id === selection.id) && <option>{selection.id}</option>}
          {selection.branches.map(({ id, name }) => (
            <option key={id} value={id}>
              {name}
            </option>
          ))}
        </select>
      )}
    </div>
  );
}
