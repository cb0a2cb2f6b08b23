import { type Answer, get, url } from "../../api";
import type { OverviewPage } from "../../types";

/** The ids of the projects that a text names; none for an empty one. */
export async function idsOf(text: string): Promise<Answer<string[] | undefined>> {
  if (text.trim() === "") return { value: undefined };
  const ids: string[] = [];
  for (const named of text
    .split(",")
    .map((part) => part.trim())
    .filter(Boolean)) {
    const { value, problem } = await get<OverviewPage>(url`/ogel/v1/overview?project=${named}`);
    if (problem) return { problem };
    const [one, second] = value.projects;
    if (!one || second)
      return {
        problem: {
          status: 0,
          code: "",
          message: `${one ? "several projects are" : "no project is"} named ${named}: take the id from its address`,
        },
      };
    ids.push(one.id);
  }
  return { value: ids };
}
