import { useState } from "preact/hooks";
import { post, url } from "../../api";
import { useGet } from "../../data";
import { useBranches } from "../../parts/branches";
import { Confirm } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { Select } from "../../parts/field";
import { duration } from "../../parts/time";
import { toast } from "../../parts/toast";
import { place, setQuery } from "../../router";
import type { Backend, Backends } from "../../types";

const EVERY_S = 5;
const MOST_SHOWN = 200;
const DEFAULT_BRANCH = "-";

type Verb = "cancel" | "terminate";

/** The list changes every few seconds, so a request is for the session as it was when its button was pressed. */
interface Target {
  session: Backend;
  verb: Verb;
  path: string;
}

/** The sessions of a branch. This needs no SQL connection, so it works while all are in use, and wakes no compute. */
export function RunningNow({ project, branch = DEFAULT_BRANCH }: { project: string; branch?: string }) {
  const path = url`/ogel/v1/projects/${project}/branches/${branch}/sessions`;
  const replica = place.value.query.get("compute") ?? "";
  const query = replica && url`?endpoint_id=${replica}`;
  const got = useGet<Backends>(path + query, EVERY_S);
  const shownBranch = useBranches(project).branches.find(({ id, name, is_default }) =>
    branch === DEFAULT_BRANCH ? is_default : id === branch || name === branch,
  );
  const replicas = shownBranch?.endpoints.filter((one) => one.is_read_only) ?? [];
  const computes = [{ value: "", name: "Primary" }, ...replicas.map(({ id }) => ({ value: id, name: `Replica ${id}` }))];
  const [target, setTarget] = useState<Target>();
  const ask = (session: Backend, verb: Verb) =>
    setTarget({ session, verb, path: path + url`/${session.id}/${verb}` + query });
  const [showsIdle, setShowsIdle] = useState(false);
  const all = got.value?.sessions ?? [];
  const working = all.filter((one) => one.state !== "idle" || one.blocks > 0);
  const shown = showsIdle ? all : working;
  return (
    <section aria-label="Running now">
      <div class="row">
        <h2>Running now</h2>
        <button type="button" class="button quiet" onClick={got.reload}>
          Refresh
        </button>
        {(replicas.length > 0 || replica) && (
          <div class="choices">
            <Select label="Compute" value={replica} options={computes} onChange={(id) => setQuery("compute", id)} />
          </div>
        )}
        {all.length > working.length && (
          <label class="row">
            <input type="checkbox" checked={showsIdle} onChange={() => setShowsIdle(!showsIdle)} />
            Show idle sessions ({all.length - working.length})
          </label>
        )}
      </div>
      <Loaded got={got} what="The sessions">
        {({ is_running }) =>
          shown.length === 0 ? (
            <p class="muted">{is_running ? "Nothing." : "Nothing: the compute is not running."}</p>
          ) : (
            <ul class="running">
              {shown.slice(0, MOST_SHOWN).map((one) => (
                <One key={one.id} one={one} ask={(verb) => ask(one, verb)} />
              ))}
            </ul>
          )
        }
      </Loaded>
      {shown.length > MOST_SHOWN && (
        <p class="muted small">
          {shown.length - MOST_SHOWN} more are omitted. <code>ogel session list</code> shows all.
        </p>
      )}
      {target && <Signal {...target} reload={got.reload} close={() => setTarget(undefined)} />}
    </section>
  );
}

function summary({ state, state_ms, transaction_ms, role, database, application, pid }: Backend): string {
  const age =
    state === "active"
      ? `Running for ${duration(state_ms ?? 0)}`
      : state === "idle"
        ? `Idle for ${duration(state_ms ?? 0)}`
        : `Transaction open for ${duration(transaction_ms ?? state_ms ?? 0)}`;
  const parts = [age, role && `as ${role}`, database && `in ${database}`, application, `process ${pid}`];
  return parts.filter(Boolean).join(", ");
}

function waitOf({ wait, blocked_by }: Backend): string | undefined {
  const names = blocked_by.map((pid) => (pid === 0 ? "a prepared transaction" : `process ${pid}`));
  const rest = names.length > 3 ? ` and ${names.length - 3} more` : "";
  return names.length > 0 ? names.slice(0, 3).join(", ") + rest : wait;
}

function Signal({ session, verb, path, reload, close }: Target & { reload: () => Promise<void>; close: () => void }) {
  const run = async () => {
    const { problem } = await post(path);
    await reload();
    if (problem?.status !== 404) return problem;
    toast("The session or its transaction had already ended");
  };
  const action = verb === "cancel" ? "Cancel statement" : "Terminate session";
  return (
    <Confirm title={`${action}?`} action={action} run={run} close={close}>
      {session.statement && <code class="running-text">{session.statement}</code>}
      <p>{summary(session)}.</p>
      <p>{verb === "cancel" ? "The statement fails" : "The client is disconnected"}, and its transaction is aborted.</p>
    </Confirm>
  );
}

function One({ one, ask }: { one: Backend; ask: (verb: Verb) => void }) {
  const wait = waitOf(one);
  return (
    <li>
      <div>
        {one.statement && <code class="running-text">{one.statement}</code>}
        <p class="muted small">
          {one.blocks > 0 && <strong>Blocks {one.blocks === 1 ? "1 session" : `${one.blocks} sessions`}. </strong>}
          {summary(one)}
          {wait && `, waits for ${wait}`}
        </p>
      </div>
      {one.is_internal ? (
        <span class="muted small">Internal</span>
      ) : (
        <>
          {one.state === "active" && (
            <button type="button" class="button" onClick={() => ask("cancel")}>
              Cancel
            </button>
          )}
          <button type="button" class="button danger" onClick={() => ask("terminate")}>
            Terminate session
          </button>
        </>
      )}
    </li>
  );
}
