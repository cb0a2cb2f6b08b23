import { useState } from "preact/hooks";
import { type Problem, patch, post, url } from "../../api";
import { refresh } from "../../data";
import { Confirm } from "../../parts/dialog";
import { Failure, sentence } from "../../parts/failure";
import { Icon } from "../../parts/icon";
import { isLocal } from "../../parts/local";
import { toast } from "../../parts/toast";
import type { Endpoint, Project } from "../../types";
import { Part, useDraft } from "./part";

type Values = NonNullable<Endpoint["settings"]["pg_settings"]>;
type Row = [name: string, value: string];
/** New values by name. Null removes a setting. */
type Changes = Record<string, string | null>;

const LIMIT_MS = 120_000;
/** Offered while somebody types; any other is taken, too. */
const USUAL = [
  "autovacuum_naptime",
  "default_statistics_target",
  "effective_cache_size",
  "idle_in_transaction_session_timeout",
  "lock_timeout",
  "log_min_duration_statement",
  "maintenance_work_mem",
  "max_connections",
  "max_parallel_workers_per_gather",
  "random_page_cost",
  "shared_buffers",
  "shared_preload_libraries",
  "statement_timeout",
  "wal_level",
  "work_mem",
];

/** By compute, the changes that revert what was saved here since its last start. */
const before = new Map<string, Changes>();

const rowsOf = (values: Values = {}): Row[] => Object.entries(values).map(([name, value]) => [name, String(value)]);

export function Postgres({ endpoint, project }: { endpoint: Endpoint; project: Project }) {
  const at = url`/api/v2/projects/${project.id}/endpoints/${endpoint.id}`;
  const stored = rowsOf(endpoint.settings.pg_settings);
  const { draft, edit, ...rest } = useDraft({ rows: stored });
  const { rows } = draft;
  const setRow = (at: number, row: Row) => edit({ rows: rows.with(at, row) });
  const save = async () => {
    const wanted = rows.map(([name, value]): Row => [name.trim().toLowerCase(), value.trim()]);
    const twice = wanted.find(([name], at) => wanted.findIndex((other) => other[0] === name) !== at);
    if (twice) return { status: 0, code: "", message: `${twice[0]} is listed twice: remove one entry` };
    const problem = await write(at, changed(stored, wanted));
    if (!problem) before.set(endpoint.id, { ...changed(wanted, stored), ...before.get(endpoint.id) });
    return problem;
  };
  const inherited = rowsOf(project.default_endpoint_settings.pg_settings).filter(([name]) => !rows.some((row) => row[0] === name));
  const about = (
    <>
      <p>Settings take effect at the next start of the compute. Some invalid values are detected only then, so restart it to check.</p>
      <p>
        What <code>ALTER ROLE … SET</code> or <code>ALTER DATABASE … SET</code> can set needs no restart, only new connections.
      </p>
    </>
  );
  return (
    <Part title="PostgreSQL settings" about={about} save={save} aside={<Restart at={at} endpoint={endpoint} hasOwnPort={isLocal(project)} />} {...rest}>
      {inherited.length > 0 && <p class="muted">From the project: {inherited.map((row) => row.join(" = ")).join(", ")}</p>}
      <div class="settings-pg">
        {rows.map(([name, value], place) => (
          <div key={place}>
            <input
              aria-label="Setting"
              placeholder="work_mem"
              list="pg-settings"
              pattern="\s*[A-Za-z0-9_.]+\s*"
              title="Letters, digits, _ and ."
              spellcheck={false}
              required
              value={name}
              onInput={(event) => setRow(place, [event.currentTarget.value, value])}
            />
            <input
              aria-label={`Value of ${name || "the new setting"}`}
              placeholder="16MB"
              pattern="[^;]*"
              title="No semicolon"
              spellcheck={false}
              value={value}
              onInput={(event) => setRow(place, [name, event.currentTarget.value])}
            />
            <button type="button" class="button quiet" aria-label={`Remove ${name || "the new setting"}`} onClick={() => edit({ rows: rows.toSpliced(place, 1) })}>
              <Icon name="close" />
            </button>
          </div>
        ))}
        <datalist id="pg-settings">
          {USUAL.map((name) => (
            <option key={name} value={name} />
          ))}
        </datalist>
      </div>
      <button type="button" class="button" onClick={() => edit({ rows: [...rows, ["", ""]] })}>
        <Icon name="plus" /> Add setting
      </button>
    </Part>
  );
}

function changed(from: Row[], to: Row[]): Changes {
  const byName = (rows: Row[]) => new Map(rows.map(([name, value]) => [name.toLowerCase(), value]));
  const [had, wants] = [byName(from), byName(to)];
  const names = [...had.keys(), ...wants.keys()].filter((name) => had.get(name) !== wants.get(name));
  return Object.fromEntries(names.map((name) => [name, wants.get(name) ?? null]));
}

/** The server applies only the changes, so that a concurrent change of another setting is kept. */
async function write(at: string, changes: Changes): Promise<Problem | undefined> {
  const { problem } = await patch(at, { endpoint: { pg_settings_changes: changes } });
  refresh(at.replace(/\/endpoints\/[^/]*$/, ""));
  return problem;
}

/** Starts the compute with what was set. When it does not start, it can have back what it had. */
function Restart({ at, endpoint, hasOwnPort }: { at: string; endpoint: Endpoint; hasOwnPort: boolean }) {
  const [isAsking, setIsAsking] = useState(false);
  const [isAccepting, setIsAccepting] = useState(false);
  const [refused, setRefused] = useState<Problem>();
  const [isGoingBack, setIsGoingBack] = useState(false);
  const isAwake = endpoint.current_state === "active";
  const clients = hasOwnPort ? "Direct connections are closed; new connections wait." : "Clients stay connected and wait a moment.";
  const known = before.get(endpoint.id);
  const restart = async (query = "") => {
    const { value, problem } = await post<{ endpoint: Endpoint; warning?: string }>(`${at}/restart${query}`, undefined, { limitMs: LIMIT_MS });
    refresh(at.replace(/\/endpoints\/[^/]*$/, ""));
    refresh("/ogel/v1/projects/");
    setRefused(problem);
    if (problem) return problem;
    before.delete(endpoint.id);
    if (value.warning) toast(sentence(value.warning), "problem");
    if (value.endpoint.ignored_settings?.length) toast("The compute has started, but ignores some of its settings", "problem");
    else toast("The compute has started with its settings");
  };
  const isAtRisk = refused?.code === "UNLOGGED_ROWS_AT_RISK";
  const goBack = async () => {
    setIsGoingBack(true);
    const problem = (await write(at, known!)) ?? (await restart());
    setRefused(problem);
    setIsGoingBack(false);
  };
  return (
    <>
      {isAwake && endpoint.restart_pending && <p role="status">The compute still uses the previous settings.</p>}
      {!isAwake && known && !refused && <p role="status">The settings apply at the next start.</p>}
      {endpoint.ignored_settings?.map(({ name, reason }) => (
        <Failure key={name} what={`The compute ignores ${name}`} problem={{ status: 0, code: "", message: reason }} />
      ))}
      {refused && <Failure what="The compute was not restarted" problem={refused} />}
      <div class="row">
        <button type="button" class="button" onClick={() => setIsAsking(true)}>
          Restart compute
        </button>
        {isAtRisk && (
          <button type="button" class="button danger" onClick={() => setIsAccepting(true)}>
            Restart and lose unlogged rows
          </button>
        )}
        {refused && known && !isAtRisk && (
          <button type="button" class="button" disabled={isGoingBack} onClick={goBack}>
            {isGoingBack ? "Working…" : "Revert settings and restart"}
          </button>
        )}
      </div>
      {isAccepting && (
        <Confirm title="Lose the unlogged rows?" action="Restart and lose them" run={() => restart("?accept_loss=true")} close={() => setIsAccepting(false)}>
          <p>The rows of unlogged tables cannot be saved now, so these tables are empty after the restart. This cannot be undone.</p>
        </Confirm>
      )}
      {isAsking && (
        <Confirm title="Restart compute?" action="Restart compute" run={() => restart()} close={() => setIsAsking(false)}>
          <p>
            {isAwake ? `${clients} Active transactions are aborted and must be retried.` : "The compute is not running, and will be started."}
          </p>
        </Confirm>
      )}
    </>
  );
}
