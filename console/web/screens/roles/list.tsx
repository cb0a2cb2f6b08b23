import { useState } from "preact/hooks";
import { named, post, remove, url } from "../../api";
import { refresh } from "../../data";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog";
import { Empty } from "../../parts/empty";
import { Field } from "../../parts/field";
import { Icon } from "../../parts/icon";
import { POSTGRES } from "../../parts/local";
import { RowActions } from "../../parts/row-actions";
import { Secret } from "../../parts/secret";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import { toast } from "../../parts/toast";
import { may, onlyIf } from "../../permissions";
import type { Database, Role } from "../../types";
import { ChooseAccess, Privileges } from "./privileges";
import { CHANGE, Section, changed } from "./section";

interface Props {
  /** The branch, as a path of the API. */
  at: string;
  project: string;
  /** Its ID. */
  branch: string;
  databases: Database[];
  roles: Role[];
  isLocal: boolean;
}

type Open = { deed: "create" } | { deed: "password" | "delete"; role: Role } | { deed: "show"; role: Role };

export function Roles({ at, project, branch, databases, roles, isLocal }: Props) {
  const [open, setOpen] = useState<Open>();
  const close = () => setOpen(undefined);
  const owned = (role: Role) => databases.filter((database) => database.owner_name === role.name).map((database) => database.name);
  const create = (
    <button class="button" onClick={() => setOpen({ deed: "create" })} {...onlyIf(may("write"))}>
      <Icon name="plus" /> Create role
    </button>
  );
  /** Both ways to a new password end with it. */
  const show = ({ role }: { role: Role }) => {
    changed(at);
    refresh(url`/api/v2/projects/${project}/connection_uri`);
    setOpen({ deed: "show", role });
  };
  const columns: Column<Role>[] = [
    { name: "Role", width: "minmax(0, 2fr)", cell: (role) => <bdi>{role.name}</bdi> },
    { name: "Privileges", width: "minmax(0, 7fr)", isWide: true, cell: Privileges },
    { name: "Owned databases", width: "minmax(0, 2fr)", isWide: true, cell: (role) => owned(role).join(", ") || <span class="muted">none</span> },
    { name: "Created", width: "92px", isNumber: true, isWide: true, cell: (role) => <Ago at={role.created_at} /> },
    {
      name: "Actions",
      width: "186px",
      isNumber: true,
      cell: (role) => (
        <RowActions>
          <button class="button quiet" aria-label={`Set new password of ${role.name}`} onClick={() => setOpen({ deed: "password", role })} {...onlyIf(may("write"))}>
            New password
          </button>
          {!(isLocal && role.name === POSTGRES) && (
            <button class="button quiet" aria-label={`Delete role ${role.name}`} onClick={() => setOpen({ deed: "delete", role })} {...onlyIf(may("write"))}>
              Delete
            </button>
          )}
        </RowActions>
      ),
    },
  ];
  return (
    <>
      <Section title="Roles" rows={roles} name={(one) => one.name} action={create}>
        {(rows) =>
          rows.length > 0 ? (
            <Table label="Roles" rows={rows} columns={columns} rowKey={(one) => one.name} />
          ) : (
            <Empty title="No role">Programs log in as a role: create one for them.</Empty>
          )
        }
      </Section>
      {open?.deed === "create" && <Create at={at} show={show} close={close} />}
      {open?.deed === "password" && <NewPassword at={at} role={open.role} isLocal={isLocal} show={show} close={close} />}
      {open?.deed === "delete" && <Delete at={at} role={open.role} owned={owned(open.role)} close={close} />}
      {open?.deed === "show" && (
        <Secret title={`Password of ${open.role.name}`} name="Password" text={open.role.password ?? ""} close={close}>
          <p>
            Copy it now: it is not shown here again. <a href={url`/projects/${project}/connect?branch=${branch}&role=${open.role.name}` + (isLocal ? "&pooled=1" : "")}>Connect</a> has it in its{" "}
            {isLocal && "pooled "}connection strings.
          </p>
        </Secret>
      )}
    </>
  );
}

interface WithPassword {
  at: string;
  show: (made: { role: Role }) => void;
  close: () => void;
}

function Create({ at, show, close }: WithPassword) {
  const [name, setName] = useState("");
  const [access, setAccess] = useState("owner");
  const run = async () => {
    const { value, problem } = await post<{ role: Role }>(`${at}/roles`, { role: { name, access } }, CHANGE);
    if (value) show(value);
    return problem;
  };
  return (
    <FormDialog title="Create role" action="Create role" failure="The role was not created" run={run} close={close}>
      <Field label="Name">
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required autofocus />
      </Field>
      <ChooseAccess access={access} onChange={setAccess} />
    </FormDialog>
  );
}

function NewPassword({ at, role, isLocal, show, close }: WithPassword & { role: Role; isLocal: boolean }) {
  const run = async () => {
    const { value, problem } = await post<{ role: Role }>(`${named(`${at}/roles`, role.name)}/reset_password`, undefined, CHANGE);
    if (value) show(value);
    return problem;
  };
  return (
    <FormDialog title="Set new password?" action="Set new password" failure="The password was not changed" run={run} close={close}>
      <p>
        Programs that connect as <strong><bdi>{role.name}</bdi></strong>{isLocal && " through the proxy"} must use the new password. Open connections are not closed.
      </p>
      <OtherBranches command="password NAME --new" />
    </FormDialog>
  );
}

function Delete({ at, role, owned, close }: { at: string; role: Role; owned: string[]; close: () => void }) {
  if (owned.length > 0) return <StandsInTheWay role={role} owned={owned} close={close} />;
  const run = async () => {
    const { problem } = await remove(named(`${at}/roles`, role.name), CHANGE);
    changed(at);
    if (!problem) toast(`Role ${role.name} was deleted`);
    return problem;
  };
  return (
    <Confirm title="Delete role?" action="Delete role" run={run} close={close}>
      <p>
        No client can log in as <strong><bdi>{role.name}</bdi></strong> any more. Its objects are transferred to the database owner. A role with limited privileges cannot be deleted while it owns objects.
      </p>
      <OtherBranches command="delete NAME" />
    </Confirm>
  );
}

function OtherBranches({ command }: { command: string }) {
  return (
    <p class="muted">
      Other branches are not changed. To include them, run <code>ogel role {command} --all-branches</code>.
    </p>
  );
}

function StandsInTheWay({ role, owned, close }: { role: Role; owned: string[]; close: () => void }) {
  return (
    <Dialog title="This role owns databases" close={close}>
      <div>
        <p>
          <strong><bdi>{role.name}</bdi></strong> cannot be deleted while these belong to it. Give them another owner, or delete them:
        </p>
        <ul class="roles-owned">
          {owned.map((name) => (
            <li key={name}>
              <bdi>{name}</bdi>
            </li>
          ))}
        </ul>
        <footer>
          <button type="button" class="button" autofocus onClick={close}>
            Close
          </button>
        </footer>
      </div>
    </Dialog>
  );
}
