import type { BranchEndpoint, StoredBranch } from "../types";

/** The one that tells whether a branch is awake, and that screens would wake: the one that takes writes. Replicas sleep and wake by themselves. */
export function mainCompute({ endpoints }: StoredBranch): BranchEndpoint | undefined {
  return endpoints.find((one) => !one.is_read_only) ?? endpoints[0];
}
