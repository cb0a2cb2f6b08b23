import { useState } from "preact/hooks";
import { post } from "../../api";
import { refresh, useGet } from "../../data";
import { FormDialog } from "../../parts/dialog";
import { Empty } from "../../parts/empty";
import { Loaded } from "../../parts/failure";
import { Field, Select } from "../../parts/field";
import { Icon } from "../../parts/icon";
import { kindOf } from "../../parts/key-kind";
import { RowActions } from "../../parts/row-actions";
import { Secret } from "../../parts/secret";
import { type Column, Table } from "../../parts/table";
import { Ago, Clock } from "../../parts/time";
import type { ListedKey, NewKey } from "../../types";
import { End } from "../branches/end";
import { idsOf } from "./project-ids";
import { Revoke } from "./revoke";

const PATH = "/api/v2/api_keys";
const SCOPES = [
  { value: "all", name: "API and console" },
  { value: "hosts", name: "Host registration" },
  { value: "proxies", name: "Proxy access" },
] as const;

const RIGHTS = [
  { value: "all", name: "all: also delete projects, and delete permanently" },
  { value: "write", name: "write: passwords, data, roles and computes" },
  { value: "branches", name: "branches: create, reset and delete unprotected ones" },
  { value: "own", name: "own branches: only those that the key creates" },
  { value: "read", name: "read: no passwords, SQL on a copy" },
  { value: "on_call", name: "on call: see and end sessions, no SQL" },
  { value: "on_call_log", name: "on call, and read the server log" },
] as const;

type Scope = (typeof SCOPES)[number]["value"];
/** Keys of the API: for programs, and for logging in here. */
export function Keys() {
  const got = useGet<ListedKey[]>(PATH, 60);
  const [isCreating, setIsCreating] = useState(false);
  const [made, setMade] = useState<NewKey>();
  const [revoked, revoke] = useState<ListedKey>();
  const columns: Column<ListedKey>[] = [
    { name: "Name", width: "minmax(0, 1fr)", cell: (key) => <bdi>{key.name}</bdi> },
    { name: "Permission", width: "110px", cell: kindOf },
    { name: "Expires", width: "140px", isWide: true, cell: Expires },
    { name: "Projects", width: "minmax(0, 1fr)", isWide: true, cell: (key) => key.projects?.join(", ") ?? "all" },
    { name: "Created", width: "100px", isNumber: true, isWide: true, cell: (key) => <Ago at={key.created_at} /> },
    { name: "Last used", width: "100px", isNumber: true, cell: (key) => (key.last_used_at ? <Ago at={key.last_used_at} /> : "never") },
    {
      name: "Actions",
      width: "80px",
      isNumber: true,
      cell: (key) => (
        <RowActions>
          <button class="button quiet" aria-label={`Revoke key ${key.name}`} onClick={() => revoke(key)}>
            Revoke
          </button>
        </RowActions>
      ),
    },
  ];
  return (
    <section class="stack operator-part" aria-label="API keys">
      <div class="head">
        <h2>API keys</h2>
        <button class="button" onClick={() => setIsCreating(true)}>
          <Icon name="plus" /> Create key
        </button>
      </div>
      <Loaded got={got} what="The keys">
        {(keys) =>
          keys.length > 0 ? (
            <Table label="API keys" rows={keys} columns={columns} rowKey={(key) => String(key.id)} />
          ) : (
            <Empty title="No key">API requests and console logins need a key.</Empty>
          )
        }
      </Loaded>
      {isCreating && <Create show={setMade} close={() => setIsCreating(false)} />}
      {made && (
        <Secret title={`Key ${made.name}`} name="API key" text={made.key} close={() => setMade(undefined)}>
          <p>Copy the key now and keep it secret. It is never shown again.</p>
        </Secret>
      )}
      {revoked && <Revoke path={PATH} revoked={revoked} close={() => revoke(undefined)} />}
    </section>
  );
}

function Expires({ expires_at }: ListedKey) {
  if (!expires_at) return "never";
  return Date.parse(expires_at) > Date.now() ? <Clock at={expires_at} /> : "expired";
}

function Create({ show, close }: { show: (made: NewKey) => void; close: () => void }) {
  const [name, setName] = useState("");
  const [scope, setScope] = useState<Scope>("all");
  const [right, setRight] = useState<(typeof RIGHTS)[number]["value"]>("all");
  const [end, setEnd] = useState<number>();
  const [named, setNamed] = useState("");
  const run = async () => {
    const projects = await idsOf(scope === "all" ? named : "");
    if (projects.problem) return projects.problem;
    const onCall = right.startsWith("on_call") && { scope: "on_call", server_log: right === "on_call_log" };
    const level = onCall ? onCall : right === "own" ? { right: "branches", own_branches: true } : { right };
    const expires_at = end === undefined ? undefined : new Date(end).toISOString();
    const limits = scope === "all" ? { ...level, expires_at, projects: projects.value } : {};
    const { value, problem } = await post<NewKey>(PATH, { key_name: name.trim(), scope, ...limits });
    if (problem) return problem;
    refresh(PATH);
    close();
    show(value);
  };
  return (
    <FormDialog title="Create key" action="Create key" failure="The key was not created" run={run} close={close}>
      <Field label="Name" hint="Identifies the key in the audit log.">
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required autofocus />
      </Field>
      <Select label="Purpose" value={scope} options={SCOPES} onChange={setScope} />
      {scope === "all" && (
        <>
          <Select label="Permission" value={right} options={RIGHTS} onChange={setRight} />
          <Field label="Projects" hint="Separated by commas; empty for all.">
            <input value={named} onInput={(event) => setNamed(event.currentTarget.value)} autocomplete="off" spellcheck={false} />
          </Field>
          <End end={end} change={setEnd} />
        </>
      )}
    </FormDialog>
  );
}
