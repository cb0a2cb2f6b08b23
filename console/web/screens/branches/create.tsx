import { useState } from "preact/hooks";
import { post, url } from "../../api";
import { refresh } from "../../data";
import { FormDialog } from "../../parts/dialog";
import { useEarlier } from "../../parts/earlier";
import { Field, Select } from "../../parts/field";
import { TimeField } from "../../parts/time-field";
import { toast } from "../../parts/toast";
import { hasOnlyOwnBranches, may } from "../../permissions";
import { setQuery } from "../../router";
import type { Created, StoredBranch } from "../../types";
import { End } from "./end";

interface CreateBranchProps {
  project: string;
  /** From which it is made unless somebody says otherwise [default: the default branch] */
  branch?: StoredBranch;
  branches: StoredBranch[];
  close: () => void;
}

type Moment = "now" | "time" | "lsn";

const MOMENTS: { value: Moment; name: string }[] = [
  { value: "now", name: "Current state" },
  { value: "time", name: "At a point in time" },
  { value: "lsn", name: "At an LSN" },
];

const PASSWORDS = [
  { value: "new", name: "Generate its own" },
  { value: "own", name: "Generate its own, and remove stored credentials" },
  { value: "inherit", name: "Keep the parent's: they open both branches" },
];

export function CreateBranch({ project, branch, branches, close }: CreateBranchProps) {
  const [name, setName] = useState("");
  const [parent, setParent] = useState(branch?.id ?? branches.find((one) => one.is_default)?.id ?? branches[0]?.id ?? "");
  const [moment, setMoment] = useState<Moment>("now");
  const earlier = useEarlier(project);
  const [chosen, setTime] = useState<number>();
  const time = chosen ?? earlier();
  const [lsn, setLsn] = useState("");
  const [end, setEnd] = useState<number>();
  const [passwords, setPasswords] = useState(may("write") ? "new" : "own");
  const create = async () => {
    const wanted = {
      name: name.trim() || undefined,
      parent_id: parent,
      own_passwords: passwords === "new" ? undefined : passwords === "own",
      parent_timestamp: moment === "time" ? new Date(time).toISOString() : undefined,
      parent_lsn: moment === "lsn" ? lsn.trim() : undefined,
      expires_at: end === undefined ? undefined : new Date(end).toISOString(),
    };
    const body = { branch: wanted, endpoints: [{ type: "read_write" }] };
    const { value, problem } = await post<Created>(url`/api/v2/projects/${project}/branches`, body, { limitMs: 120_000 });
    if (problem) return problem;
    refresh(url`/ogel/v1/projects/${project}/branches`);
    close();
    setQuery("branch", value.branch.id);
    toast(`${value.branch.name} is ready`);
  };
  return (
    <FormDialog title="Create branch" action="Create branch" failure="The branch was not created" run={create} close={close}>
      <Field label="Name" hint="Letters, digits and - _ . / as in git. Leave empty to generate a name.">
        <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} autofocus />
      </Field>
      <Select label="From" value={parent} options={branches.map((one) => ({ value: one.id, name: one.name }))} onChange={setParent} />
      <Select label="State" value={moment} options={MOMENTS} onChange={(wanted) => (setTime(earlier()), setMoment(wanted))} />
      {moment === "time" && <TimeField label="Time" value={time} onChange={setTime} max={Date.now()} afterMax="it is in the future" />}
      {moment === "lsn" && (
        <Field label="LSN" hint={<>As <code>pg_current_wal_lsn()</code> has told it.</>}>
          <input class="mono" value={lsn} onInput={(event) => setLsn(event.currentTarget.value)} placeholder="0/15E6F30" pattern="\s*[0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}\s*" title="Two numbers of hexadecimal digits with a / between" required />
        </Field>
      )}
      {!hasOnlyOwnBranches() && <Select label="Passwords" value={passwords} options={PASSWORDS} onChange={setPasswords} />}
      <End end={end} change={setEnd} />
      <p class="muted small">The branch is a copy-on-write clone with its own compute, which is suspended when idle.</p>
    </FormDialog>
  );
}
