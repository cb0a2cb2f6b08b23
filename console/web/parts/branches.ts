import { url } from "../api";
import { useGet } from "../data";
import { mayRead } from "../permissions";
import { place } from "../router";
import type { StoredBranch } from "../types";

/** The request for a project's branches, and those that the key may read, with the default branch first. */
export function useBranches(project: string | undefined, everyS = 15) {
  const path = project ? url`/ogel/v1/projects/${project}/branches` : undefined;
  const got = useGet<{ branches: StoredBranch[] }>(path, everyS);
  return {
    got,
    branches: (got.value?.branches ?? [])
      .filter(mayRead)
      .toSorted((a, b) => Number(b.is_default) - Number(a.is_default)),
  };
}

/** The branch that the selector shows. A session must name it, because another branch can become the default. */
export function useSelectedBranch(project: string): string | undefined {
  const { branches } = useBranches(project, 0);
  return place.value.query.get("branch") || branches[0]?.id;
}
