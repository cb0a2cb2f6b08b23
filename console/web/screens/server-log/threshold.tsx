import { useState } from "preact/hooks";
import { diagnosingRole, useBranchDatabases } from "../../parts/branch-databases";
import { ChooseDatabase, type Place } from "../../parts/choose-database";
import { useDatabase } from "../../parts/database";
import { FormDialog } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { Field } from "../../parts/field";
import { SELECT } from "../../parts/quote";
import { toast } from "../../parts/toast";
import { useQuery } from "../../parts/use-query";

const INSUFFICIENT_PRIVILEGE = "42501";

/** The database's own threshold in milliseconds, or else the server's. */
const CURRENT = `${SELECT} coalesce(
  (SELECT CASE WHEN value ~ '[a-z]' THEN extract(epoch FROM value::interval) * 1000 ELSE value::numeric END
   FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting, split_part(setting, '=', 2) AS value
   WHERE setrole = 0 AND datname = current_database() AND starts_with(setting, 'log_min_duration_statement=')),
  (SELECT setting::numeric FROM pg_settings WHERE name = 'log_min_duration_statement'))::int`;

/**
 * The change needs the privileges of the database's owner, and that to set the parameter. The administrative role has
 * only the latter, so it is a member of the owner until the end of the statement.
 */
const change = (ms: number) => `DO $$
DECLARE
  owner regrole := (SELECT datdba FROM pg_database WHERE datname = current_database());
  is_granted boolean := NOT pg_has_role(owner, 'USAGE');
BEGIN
  IF is_granted THEN EXECUTE format('GRANT %s TO CURRENT_USER WITH INHERIT TRUE GRANTED BY CURRENT_USER', owner); END IF;
  EXECUTE format('ALTER DATABASE %I SET log_min_duration_statement = ${ms}', current_database());
  IF is_granted THEN EXECUTE format('REVOKE %s FROM CURRENT_USER GRANTED BY CURRENT_USER', owner); END IF;
END$$`;

/** Shows and sets `log_min_duration_statement` for one database. */
export function Threshold({ project, branch, close }: { project: string; branch: string; close: () => void }) {
  const [place, setPlace] = useState<Place>({ branch });
  const [typed, setTyped] = useState<string>();
  const database = useDatabase(project, place);
  const role = diagnosingRole(useBranchDatabases(project, branch).value, place.database);
  const asAdmin = useDatabase(project, { ...place, role });
  const current = useQuery(database, CURRENT, ([found]) => String(found?.rows[0]?.[0]), { isKept: false });
  const ms = typed ?? current.value;
  const run = async () => {
    let { problem } = await database.change(change(Number(ms)));
    if (problem?.code === INSUFFICIENT_PRIVILEGE && role) ({ problem } = await asAdmin.change(change(Number(ms))));
    if (problem) return problem;
    close();
    toast("The threshold applies to new sessions");
  };
  const choose = ({ database }: Place) => {
    setPlace({ branch, database });
    setTyped(undefined);
  };
  return (
    <FormDialog
      title="Slow-statement threshold"
      action="Set threshold"
      failure="The threshold was not set"
      run={run}
      close={close}
      disabled={current.value === undefined}
    >
      <ChooseDatabase project={project} place={place} onChange={choose} />
      <Loaded got={current} what="The threshold">
        {() => (
          <Field label="Threshold in milliseconds" hint="0 logs every statement, and -1 logs none.">
            <input
              type="number"
              min={-1}
              value={ms}
              onInput={(event) => setTyped(event.currentTarget.value)}
              required
            />
          </Field>
        )}
      </Loaded>
      <p class="muted small">
        This dialog resumes a suspended compute. The change needs no restart. Statements are logged with their values.
      </p>
    </FormDialog>
  );
}
