import type { Database, Result } from "../../parts/database";
import { SELECT } from "../../parts/quote";
import { useQuery } from "../../parts/use-query";

const LIMITED_ROLE = `${SELECT} current_user WHERE NOT pg_has_role('pg_read_all_stats', 'USAGE')`;

const readRole = ([found]: Result[]) => found?.rows.map(([name]) => String(name)) ?? [];

/** Warns if PostgreSQL hides the statements of other roles from the session's role. */
export function HiddenRows({ database }: { database: Database }) {
  const [role] = useQuery(database, LIMITED_ROLE, readRole).value ?? [];
  if (role === undefined) return null;
  return (
    <p role="status">
      The statements of other roles are hidden, because <bdi>{role}</bdi> is not a member of{" "}
      <code>pg_read_all_stats</code>.
    </p>
  );
}
