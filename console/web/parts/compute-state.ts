// The names of a compute's three states, and the reasons for them.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import type { Why } from "../types";
import { inLocalTime } from "./local-time";

/** The catalog may hold an earlier release's wording. A reason without a code is displayed unchanged. */
const REASONS = new Map<Why["reason_code"], string>([
  ["created", "it was just created"],
  ["undeleted", "it has not been used since it was undeleted"],
  ["cluster_restarted", "it was running before the cluster restarted"],
  ["idle", "it was idle"],
  ["client_connected", "a client connected"],
  ["user_started", "a user started it"],
  ["user_suspended", "a user suspended it"],
  ["user_stopped", "a user stopped it"],
]);

interface Compute {
  is_awake: boolean;
  /** Not every route reports this. Without it, the reason is the only evidence of a stop. */
  is_off?: boolean;
  reason?: string;
  reason_code?: Why["reason_code"];
}

/** The state's name, and a reason that can follow "because". */
export function describe({ is_awake, reason = "", reason_code, is_off = reason_code === "user_stopped" }: Compute) {
  const state = is_awake ? "Running" : is_off ? "Stopped" : "Suspended";
  // A compute that is stopped while suspended keeps the reason for its suspension.
  const code = state === "Stopped" ? "user_stopped" : reason_code;
  return { state, because: REASONS.get(code) ?? inLocalTime(reason) };
}

/** The response of the `why` route, for screens whose list of branches does not say which are stopped. */
export const Computes = createContext<Why[] | undefined>(undefined);

export function useIsStopped(endpoint: string | undefined): boolean | undefined {
  return useContext(Computes)?.find((one) => one.endpoint === endpoint)?.is_off;
}
