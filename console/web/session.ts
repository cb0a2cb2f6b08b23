// Whether somebody is logged in.
import { signal } from "@preact/signals";
import { type Problem, SAFE, get, isLoggedOut, post, remove } from "./api";
import { forgetAll } from "./data";
import type { Session } from "./types";

const PATH = "/ogel/v1/session";

export const session = signal<Session | undefined>(undefined);
/** Why that is not known. */
export const sessionProblem = signal<Problem | undefined>(undefined);

export async function loadSession(): Promise<void> {
  const { value, problem } = await get<Session>(PATH);
  sessionProblem.value = problem;
  if (!value) return;
  isLoggedOut.value = value.needs_login && !value.is_logged_in;
  session.value = value;
}

export async function logIn(key: string): Promise<Problem | undefined> {
  const { problem } = await post(PATH, { key }, SAFE);
  // The previous login may have expired, and had other permissions.
  forgetAll();
  if (!problem) await loadSession();
  return problem ?? sessionProblem.value;
}

export async function logOut(): Promise<Problem | undefined> {
  const { problem } = await remove(PATH);
  if (problem) return problem;
  forgetAll();
  isLoggedOut.value = true;
}
