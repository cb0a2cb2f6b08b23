import { useEffect, useMemo } from "preact/hooks";
import { url } from "../../api";
import { useGet } from "../../data";
import type { Branch, StoredBranch } from "../../types";

/** The IDs of the branches that have their own passwords. The value is true if the stored credentials were removed too.
 * Only `/api/v2` reports these attributes. */
export function useOwnPasswords(project: string, branches: readonly StoredBranch[]): ReadonlyMap<string, boolean> {
  const { value, reload } = useGet<{ branches: Branch[] }>(url`/api/v2/projects/${project}/branches`);
  const known = useMemo(() => new Set(value?.branches.map(({ id }) => id)), [value]);
  // The attribute never changes, so only a branch that the response lacks needs another request.
  const missing = value ? branches.flatMap(({ id }) => (known.has(id) ? [] : [id])).join() : "";
  useEffect(() => {
    if (missing) void reload();
  }, [missing, reload]);
  return useMemo(
    () => new Map(value?.branches.filter((one) => one.own_passwords).map((one) => [one.id, !one.keeps_credentials])),
    [value],
  );
}
