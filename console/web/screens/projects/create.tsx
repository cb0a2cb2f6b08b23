import { useState } from "preact/hooks";
import { post, url } from "../../api";
import { refresh } from "../../data";
import { Code, cover } from "../../parts/connection";
import { Dialog, FormDialog } from "../../parts/dialog";
import { Field, Select } from "../../parts/field";
import { checkNameIsFree } from "../../parts/project-name";
import type { Created, OverviewPage } from "../../types";

const LIMIT_MS = 120_000;

interface CreateProps {
  /** Tells which versions of PostgreSQL there are. */
  overview?: OverviewPage;
  close: () => void;
}

/** Asks for a name and a version, and ends with what a program needs to connect. */
export function CreateProject({ overview, close }: CreateProps) {
  const [name, setName] = useState("");
  const [version, setVersion] = useState<number>();
  const versions = overview?.pg_versions ?? [];
  const [made, setMade] = useState<Created>();
  const create = async () => {
    const refused = await checkNameIsFree(name.trim());
    if (refused) return refused;
    const answer = await post<Created>(
      "/api/v2/projects",
      { project: { name: name.trim(), pg_version: version, only_one: true } },
      { limitMs: LIMIT_MS },
    );
    setMade(answer.value);
    refresh("/ogel/v1/overview");
    return answer.problem;
  };
  if (made) return <Ready made={made} close={close} />;
  return (
    <FormDialog title="Create project" action="Create" failure="The project was not created" run={create} close={close}>
      <Field label="Name" hint="Its first database and its owner get the same name.">
        <input
          value={name}
          onInput={(event) => setName(event.currentTarget.value)}
          autocomplete="off"
          spellcheck={false}
          required
          autofocus
        />
      </Field>
      {versions.length > 1 && (
        <Select
          label="PostgreSQL"
          value={String(version ?? overview?.default_pg_version)}
          options={versions.map(String).reverse()}
          onChange={(chosen) => setVersion(Number(chosen))}
        />
      )}
    </FormDialog>
  );
}

function Ready({ made, close }: { made: Created; close: () => void }) {
  const uri = made.connection_uris[0]?.connection_uri;
  const at = url`/projects/${made.branch.project_id}`;
  return (
    <Dialog title={`${made.project?.name ?? "The project"} is ready`} close={close}>
      <div>
        <p>Any PostgreSQL client connects with this. Connect shows it again, for your language.</p>
        {uri && <Code text={uri} covered={cover(uri)} name="Connection string" autofocus />}
        <footer>
          <a class="button" href={`${at}/connect`}>
            Connect
          </a>
          <a class="button primary" href={at}>
            Open project
          </a>
        </footer>
      </div>
    </Dialog>
  );
}
