import { useState } from "preact/hooks";
import { consequence, post, url } from "../../api";
import { useGet } from "../../data";
import { Loaded } from "../../parts/failure";
import { duration } from "../../parts/time";
import { toast } from "../../parts/toast";
import type { Backend, Backends } from "../../types";

const EVERY_S = 5;
const MOST_SHOWN = 200;
const DEFAULT_BRANCH = "-";

/** The sessions of a branch. This needs no SQL connection, so it works while all are in use, and wakes no compute. */
export function RunningNow({ project, branch = DEFAULT_BRANCH }: { project: string; branch?: string }) {
  const path = url`/ogel/v1/projects/${project}/branches/${branch}/sessions`;
  const got = useGet<Backends>(path, EVERY_S);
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
                <One key={one.id} one={one} path={path} reload={got.reload} />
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

function One({ one, path, reload }: { one: Backend; path: string; reload: () => Promise<void> }) {
  const [isSending, setIsSending] = useState(false);
  const send = async (verb: "cancel" | "terminate") => {
    setIsSending(true);
    const { problem } = await post(path + url`/${one.id}/${verb}`);
    if (problem?.status === 404) toast("The session or its transaction had already ended");
    else if (problem) toast(`${consequence(problem, "It still runs")}: ${problem.message}`, "problem");
    await reload();
    setIsSending(false);
  };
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
            <button type="button" class="button" disabled={isSending} onClick={() => send("cancel")}>
              Cancel
            </button>
          )}
          <button type="button" class="button danger" disabled={isSending} onClick={() => send("terminate")}>
            Terminate session
          </button>
        </>
      )}
    </li>
  );
}
