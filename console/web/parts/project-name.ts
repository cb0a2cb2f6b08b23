import { get, type Problem, url } from "../api";
import type { OverviewPage } from "../types";

/** Refuses a name that a project other than `own` has. The API allows that, but commands select by name. */
export async function checkNameIsFree(name: string, own?: string): Promise<Problem | undefined> {
  const { value, problem } = await get<OverviewPage>(url`/ogel/v1/overview?project=${name}`);
  if (!value?.projects.some((other) => other.name === name && other.id !== own)) return problem;
  return { status: 409, code: "", message: `a project named ${name} already exists` };
}
