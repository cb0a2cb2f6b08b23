import { Select } from "../../parts/field";
import type { Role } from "../../types";

const ACCESS = [
  {
    value: "owner",
    name: "Owner",
    hint: "Reads and writes all data, subject to row-level security, and creates databases and roles.",
  },
  { value: "read_only", name: "Read-only", hint: "Reads all tables, subject to row-level security." },
  { value: "unprivileged", name: "Unprivileged", hint: "Has no privileges until you grant them with SQL." },
];

export function ChooseAccess({ access, onChange }: { access: string; onChange: (access: string) => void }) {
  return (
    <>
      <Select label="Privileges" value={access} options={ACCESS} onChange={onChange} />
      <p class="muted small">{ACCESS.find(({ value }) => value === access)?.hint}</p>
    </>
  );
}

export function Privileges({ privileges: has }: Role) {
  if (!has) return <span class="muted">unknown until the compute runs</span>;
  // An owner's other predefined roles would only add noise.
  const isImplied = (name: string) => name.startsWith("pg_") && (has.write_all_data || name === "pg_read_all_data");
  const parts = [
    has.read_all_data && "read all data",
    has.write_all_data && "write all data",
    has.bypass_rls && "bypass RLS",
    has.create_role && "create roles",
    has.create_database && "create databases",
    has.replication && "replication",
    ...has.member_of.filter((name) => !isImplied(name)).map((name) => `member of ${name}`),
  ];
  const summary = has.superuser ? "superuser" : parts.filter(Boolean).join(", ") || "object privileges only";
  const text = has.login ? summary : `${summary}, cannot log in`;
  return (
    <span class="small" title={text}>
      {text}
    </span>
  );
}
