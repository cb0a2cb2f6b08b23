import { useState } from "preact/hooks";
import { url } from "../../api";
import { useGet } from "../../data";
import { ApplyDialog } from "../../parts/apply-dialog";
import { Dialog } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { Select } from "../../parts/field";
import { RowDiff } from "../../parts/row-diff";
import { SchemaDiff } from "../../parts/schema-diff";
import { toast } from "../../parts/toast";
import { may, mayRead, onlyIf } from "../../permissions";
import type { Database } from "../../types";
import type { AboutBranch } from "./dialogs";

/** What a branch has changed in its schema and its rows, and the merge of the rows into its parent. */
export function Compare({ project, branch, parent, close }: AboutBranch) {
  const of = url`/api/v2/projects/${project}/branches/${branch.id}`;
  const databases = useGet<{ databases: Database[] }>(`${of}/databases`);
  const [chosen, setChosen] = useState<string>();
  const schema = (id: string, database: string) => url`/api/v2/projects/${project}/branches/${id}/schema?db_name=${database}`;
  const [merged, setMerged] = useState<string>();
  if (merged !== undefined) {
    return (
      <ApplyDialog
        place={{ project, branch: branch.id, database: merged }}
        title={`Merge ${branch.name} into ${parent?.name}?`}
        done={({ xid }, target) => toast(`Merged into ${target} as transaction ${xid}.`)}
        close={close}
      />
    );
  }
  return (
    <Dialog title="Compare and merge" close={close}>
      <div>
        <p class="muted">
          Changes in <bdi>{branch.name}</bdi>, compared with <bdi>{parent?.name}</bdi>. A merge applies only the rows, so migrate the schema first.
        </p>
        <Loaded got={databases} what="The databases">
          {({ databases }) => {
            const database = chosen ?? databases[0]?.name;
            if (database === undefined) return <p>This branch has no database.</p>;
            return (
              <>
                {databases.length > 1 && <Select label="Database" value={database} options={databases.map((one) => one.name)} onChange={setChosen} />}
                {parent && mayRead(parent) && (
                  <>
                    <h3>Schema</h3>
                    <SchemaDiff before={schema(parent.id, database)} after={schema(branch.id, database)} same="Both schemas are the same." />
                  </>
                )}
                <h3>Rows changed since the branch was created or last merged</h3>
                <RowDiff key={database} place={{ project, branch: branch.id, database }} />
                <footer>
                  <button type="button" class="button primary" onClick={() => setMerged(database)} {...onlyIf(may("write"))}>
                    Merge…
                  </button>
                </footer>
              </>
            );
          }}
        </Loaded>
      </div>
    </Dialog>
  );
}
