import type { ListedKey } from "../types";

type Limits = Pick<ListedKey, "right" | "own_branches" | "on_call" | "server_log">;

/** The level of a key, or the capability that it has instead. */
export function kindOf({ right, own_branches, on_call, server_log }: Limits): string {
  if (on_call) return server_log ? "on call, log" : "on call";
  return own_branches ? "own branches" : (right ?? "all");
}
