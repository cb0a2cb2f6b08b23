import type { ListedKey } from "../types";

type Limits = Pick<ListedKey, "right" | "own_branches" | "on_call" | "server_log"> & Partial<Pick<ListedKey, "scope">>;

/** The level of a key, or the capability that it has instead. */
export function kindOf({ right, own_branches, on_call, server_log, scope }: Limits): string {
  if (scope === "hosts") return "compute hosts";
  if (scope === "proxies") return "proxies";
  if (on_call) return server_log ? "on call, log" : "on call";
  return own_branches ? "own branches" : (right ?? "all");
}
