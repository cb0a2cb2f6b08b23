import { Code } from "../../parts/connection";

export function Sql({ name, statements }: { name: string; statements: string[] }) {
  return statements.length > 0 ? <Code name={name} text={statements.map((sql) => `${sql};`).join("\n")} /> : null;
}

export function Incomplete({ reasons }: { reasons: string[] }) {
  return reasons.length > 0 ? <p class="stale">The advice is incomplete: {reasons.join("; ")}.</p> : null;
}
