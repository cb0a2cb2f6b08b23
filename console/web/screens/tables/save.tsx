import { useState } from "preact/hooks";
import type { Problem } from "../../api";
import { CopyButton } from "../../parts/copy";
import type { Database, Saved } from "../../parts/database";
import { FormDialog } from "../../parts/dialog";
import { type Structure, checkVersion, versionOf } from "./catalog";
import { checkEach } from "./changes";

const MOST_SHOWN = 20_000;

interface SaveProps {
  database: Database;
  /** The statements were written for it. */
  structure: Structure;
  statements: string[];
  done: (saved: Saved) => void;
  close: () => void;
}

/** Shows the SQL first, then runs it: all of it, or nothing. */
export function Save({ database, structure, statements, done, close }: SaveProps) {
  const [sql] = useState(`BEGIN;\n${statements.join(";\n")};\nCOMMIT;`);
  const save = async (): Promise<Problem | undefined> => {
    const checked = [...statements, versionOf(structure.relation)].join(";\n");
    const { value, problem } = await database.change(checked, (results) => checkVersion(structure, results) ?? checkEach(results.slice(0, -1)));
    if (value) done(value);
    return problem;
  };
  return (
    <FormDialog title="Save changes" action="Save" failure="Nothing was saved" run={save} cancel={() => database.cancel()} close={close}>
      <div class="whole">
        <div class="row">
          <span class="muted">This is run in one transaction. If a row has changed meanwhile, nothing is saved.</span>
          <CopyButton text={sql} label="SQL" />
        </div>
        <pre tabIndex={0} role="region" aria-label="SQL">
          {sql.length > MOST_SHOWN ? `${sql.slice(0, MOST_SHOWN)}…` : sql}
        </pre>
      </div>
    </FormDialog>
  );
}
