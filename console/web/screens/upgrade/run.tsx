import { useEffect } from "preact/hooks";
import { consequence, post, url } from "../../api";
import { refresh, useGet } from "../../data";
import { Code } from "../../parts/connection";
import { Failure } from "../../parts/failure";
import { Icon } from "../../parts/icon";
import { marked } from "../../parts/marked";
import { Clock, duration } from "../../parts/time";
import { toast } from "../../parts/toast";
import { may, onlyIf } from "../../permissions";
import type { Upgrade } from "../../types";
import { Aftercare, Care } from "./care";
import { Statements } from "./statements";
import { headline, STEPS } from "./words";

const EVERY_S = 1;
const AFTERCARE_EVERY_S = 5;

/** One upgrade or rehearsal, followed until nothing of it changes any more. */
export function Run({ listed }: { listed: Upgrade }) {
  const { project } = listed;
  const path = url`/ogel/v1/projects/${project}/upgrades/${listed.id}`;
  const isRunning = listed.state === "running";
  const got = useGet<Upgrade>(
    isRunning || listed.is_aftercare_due ? path : undefined,
    isRunning ? EVERY_S : AFTERCARE_EVERY_S,
  );
  const upgrade = got.value ?? listed;
  const isAheadOfList = upgrade.state !== listed.state || upgrade.is_aftercare_due !== listed.is_aftercare_due;
  useEffect(() => {
    if (!isAheadOfList) return;
    refresh(url`/ogel/v1/projects/${project}/`);
    refresh(url`/api/v2/projects/${project}`);
  }, [isAheadOfList, project]);
  const cancel = async () => {
    const { problem } = await post(`${path}/cancel`);
    if (problem) toast(`${consequence(problem, "It goes on")}: ${problem.message}`, "problem");
    await got.reload();
  };
  const canCancel = upgrade.state === "running" && !upgrade.steps.some(({ step }) => step === "switch");
  return (
    <>
      <section class="card upgrade-part">
        <div class="head">
          <h2 aria-live="polite">{headline(upgrade)}</h2>
          {canCancel && (
            <button type="button" class="button" onClick={cancel} {...onlyIf(may("branches"))}>
              {upgrade.rehearsal ? "Cancel trial" : "Cancel upgrade"}
            </button>
          )}
        </div>
        {got.problem && (
          <p class="stale" role="status">
            This may be out of date: {marked(got.problem.message)}
          </p>
        )}
        <Outcome upgrade={upgrade} />
        <Steps upgrade={upgrade} />
      </section>
      <Care upgrade={upgrade} />
      <Aftercare upgrade={upgrade} />
      <Statements upgrade={upgrade} />
      <Report upgrade={upgrade} />
    </>
  );
}

function Outcome({ upgrade }: { upgrade: Upgrade }) {
  const { state, rehearsal, problem, pause_ms, kept_as, tried_as, tried_until, from } = upgrade;
  const result = state === "done" ? "The new version does not run yet" : `The branch stays on PostgreSQL ${from}`;
  return (
    <>
      {problem && <Failure what={result} problem={{ status: 0, code: "", message: problem }} />}
      {state === "done" && pause_ms !== undefined && (
        <p>
          Clients {rehearsal ? "would wait" : "have waited"} <strong>{duration(pause_ms)}</strong>.
        </p>
      )}
      {kept_as && (
        <p>
          The branch <bdi class="mono">{kept_as}</bdi> keeps the state from before, with PostgreSQL {from}.
        </p>
      )}
      {tried_as && (
        <p>
          The copy is the branch <bdi class="mono">{tried_as}</bdi>
          {tried_until && (
            <>
              , until <Clock at={tried_until} />
            </>
          )}
          . Give it a compute under <a href={url`/projects/${upgrade.project}/branches`}>Branches</a> to try your
          program on it.
        </p>
      )}
    </>
  );
}

function Steps({ upgrade: { steps, state } }: { upgrade: Upgrade }) {
  return (
    <ol class="upgrade-steps" aria-label="Steps">
      {steps.map(({ step, ms }, at) => {
        const isOpen = at === steps.length - 1 && state !== "done";
        const isUnderWay = isOpen && state === "running";
        return (
          // A step that a crash has ended comes again.
          <li key={`${step}-${at}`} aria-current={isUnderWay ? "step" : undefined}>
            <span>{!isUnderWay && <Icon name={isOpen || ms === undefined ? "close" : "check"} />}</span>
            <span>{STEPS[step]}</span>
            <span class="muted">{isUnderWay ? "under way…" : ms === undefined ? "not finished" : duration(ms)}</span>
          </li>
        );
      })}
    </ol>
  );
}

function Report({ upgrade: { report, files, state } }: { upgrade: Upgrade }) {
  if (report === "") return null;
  return (
    <details class="card" open={state === "refused"}>
      <summary>The report of pg_upgrade</summary>
      <div class="upgrade-part upgrade-opened">
        <Code name="Output of pg_upgrade" text={report} />
        {Object.entries(files).map(([name, text]) => (
          <Code key={name} name={name} text={text} />
        ))}
      </div>
    </details>
  );
}
