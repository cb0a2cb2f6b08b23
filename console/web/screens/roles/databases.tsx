import { useState } from "preact/hooks";
import { named, patch, post, remove } from "../../api";
import { Confirm, FormDialog } from "../../parts/dialog";
import { Empty } from "../../parts/empty";
import { Field, Select } from "../../parts/field";
import { Icon } from "../../parts/icon";
import { POSTGRES } from "../../parts/local";
import { RowActions } from "../../parts/row-actions";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import { toast } from "../../parts/toast";
import { typeable } from "../../parts/typeable";
import { may, onlyIf } from "../../permissions";
import type { Database, Role } from "../../types";
import { CHANGE, Section, changed } from "./section";

interface Props {
  /** The branch, as a path of the API. */
  at: string;
  databases: Database[];
  roles: Role[];
  isLocal: boolean;
}

type Open = { deed: "create" } | { deed: "change" | "delete"; database: Database };

export function Databases({ at, databases, roles, isLocal }: Props) {
  const [open, setOpen] = useState<Open>();
  const close = () => setOpen(undefined);
  const create = (
    <button class="button" onClick={() => setOpen({ deed: "create" })} {...onlyIf(may("write"))}>
      <Icon name="plus" /> Create database
    </button>
  );
  const columns: Column<Database>[] = [
    {
      name: "Database",
      width: "minmax(0, 3fr)",
      cell: (database) => (
        <>
          <bdi>{database.name}</bdi>
          <span class="narrow small muted cut">
            of <bdi>{database.owner_name}</bdi>
          </span>
        </>
      ),
    },
    { name: "Owner", width: "minmax(0, 2fr)", isWide: true, cell: (database) => <bdi>{database.owner_name}</bdi> },
    { name: "Created", width: "92px", isNumber: true, isWide: true, cell: (database) => <Ago at={database.created_at} /> },
    {
      name: "Actions",
      width: "150px",
      isNumber: true,
      cell: (database) =>
        !(isLocal && database.name === POSTGRES) && (
          <RowActions>
            <button class="button quiet" aria-label={`Change database ${database.name}`} onClick={() => setOpen({ deed: "change", database })} {...onlyIf(may("write"))}>
              Change
            </button>
            <button class="button quiet" aria-label={`Delete database ${database.name}`} onClick={() => setOpen({ deed: "delete", database })} {...onlyIf(may("write"))}>
              Delete
            </button>
          </RowActions>
        ),
    },
  ];
  return (
    <>
      <Section title="Databases" rows={databases} name={(one) => one.name} action={create}>
        {(rows) =>
          rows.length > 0 ? (
            <Table label="Databases" rows={rows} columns={columns} rowKey={(one) => one.name} />
          ) : (
            <Empty title="No database">Programs connect to a database: create one for them.</Empty>
          )
        }
      </Section>
      {open?.deed === "create" && <Edit at={at} roles={roles} close={close} />}
      {open?.deed === "change" && <Edit at={at} roles={roles} database={open.database} close={close} />}
      {open?.deed === "delete" && <Delete at={at} database={open.database} close={close} />}
    </>
  );
}

/** Makes a database, or gives it another name or owner. */
function Edit({ at, roles, database, close }: { at: string; roles: Role[]; database?: Database; close: () => void }) {
  const [name, setName] = useState(database?.name ?? "");
  const [owner, setOwner] = useState(database?.owner_name ?? roles[0]?.name ?? "");
  const names = roles.map((role) => role.name);
  // Owners that PostgreSQL has from the beginning are not in the list.
  if (owner && !names.includes(owner)) names.unshift(owner);
  const run = async () => {
    // What was not touched here may have been changed elsewhere.
    const changes = { name: name === database?.name ? undefined : name, owner_name: owner === database?.owner_name ? undefined : owner };
    if (database && !changes.name && !changes.owner_name) return void close();
    const { problem } = database
      ? await patch(named(`${at}/databases`, database.name), { database: changes }, CHANGE)
      : await post(`${at}/databases`, { database: changes }, CHANGE);
    changed(at);
    if (problem) return problem;
    toast(database ? `Database ${name} was changed` : `Database ${name} was created`);
    close();
  };
  return (
    <FormDialog
      title={database ? "Change database" : "Create database"}
      action={database ? "Change database" : "Create database"}
      failure={database ? "The database was not changed" : "The database was not created"}
      run={run}
      close={close}
    >
      <Field label="Name" hint={database && "Programs that connect by the old name are refused from then on. PostgreSQL renames it only while no client is connected."}>
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required autofocus />
      </Field>
      <Select label="Owner" value={owner} options={names} onChange={setOwner} />
    </FormDialog>
  );
}

function Delete({ at, database, close }: { at: string; database: Database; close: () => void }) {
  const run = async () => {
    const { problem } = await remove(named(`${at}/databases`, database.name), CHANGE);
    changed(at);
    if (!problem) toast(`Database ${database.name} was deleted`);
    return problem;
  };
  return (
    <Confirm title="Delete database?" name={typeable(database.name, "delete")} action="Delete database" run={run} close={close}>
      <p>
        All tables and data in <strong><bdi>{database.name}</bdi></strong> are lost, and its clients are disconnected. Other databases and branches keep theirs.
      </p>
      <p>You can recover it with a point-in-time restore within the retention period.</p>
    </Confirm>
  );
}
