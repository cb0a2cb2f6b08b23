import { patch, url } from "../../api";
import { refresh } from "../../data";
import { Field } from "../../parts/field";
import { checkNameIsFree } from "../../parts/project-name";
import type { Project } from "../../types";
import { Part, useDraft } from "./part";

export function Name({ project }: { project: Project }) {
  const { draft, edit, ...changes } = useDraft({ name: project.name });
  const save = async () => {
    const name = draft.name.trim();
    const refused = await checkNameIsFree(name, project.id);
    if (refused) return refused;
    const { problem } = await patch(url`/api/v2/projects/${project.id}`, { project: { name } });
    refresh(url`/api/v2/projects/${project.id}`);
    refresh("/ogel/v1/");
    return problem;
  };
  return (
    <Part title="Name" about="A display name only: connection strings, databases and roles stay as they are." save={save} {...changes}>
      <Field label="Name of the project">
        <input value={draft.name} onInput={(event) => edit({ name: event.currentTarget.value })} autocomplete="off" spellcheck={false} required />
      </Field>
    </Part>
  );
}
