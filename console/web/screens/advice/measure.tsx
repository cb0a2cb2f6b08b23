import { effect, signal } from "@preact/signals";
import { type Answer, INTERRUPTED, isLoggedOut, SAFE, stream } from "../../api";
import { Bytes } from "../../parts/amounts";
import { Failure, sentence } from "../../parts/failure";
import { progressText } from "../../parts/row-history";
import { Clock } from "../../parts/time";
import type { MeasureLine, Measurement } from "../../types";
import { Incomplete, Sql } from "./parts";

type Statement = Measurement["statements"][number];

async function request(
  path: string,
  progress: (step: string) => void,
  signal: AbortSignal,
): Promise<Answer<Measurement>> {
  for await (const line of stream<MeasureLine>(path, {}, { signal, ...SAFE })) {
    if ("problem" in line) return line;
    if ("error" in line) return { problem: { status: 0, ...line.error } };
    if ("measurement" in line) return { value: line.measurement };
    progress(line.progress);
  }
  return { problem: INTERRUPTED };
}

interface Run {
  abort: AbortController;
  /** Undefined when it has ended. */
  step?: string;
  answer?: Answer<Measurement>;
  endedAt?: number;
}

/** The last measurement of each branch, by its path. It continues and is kept while other screens are open. */
const runs = signal(new Map<string, Run>());

effect(() => {
  if (!isLoggedOut.value) return;
  for (const { abort } of runs.peek().values()) abort.abort();
  runs.value = new Map();
});

export const hasRecommendation = (path: string) => Boolean(runs.value.get(path)?.answer?.value?.indexes.length);

async function start(path: string): Promise<void> {
  const abort = new AbortController();
  const show = (run: Omit<Run, "abort">) => {
    runs.value = new Map(runs.value).set(path, { ...run, abort });
  };
  show({ step: "starting" });
  const answer = await request(path, (step) => show({ step }), abort.signal);
  show(abort.signal.aborted ? {} : { answer, endedAt: Date.now() });
}

export function Measure({ path }: { path: string }) {
  const { abort, step, answer, endedAt } = runs.value.get(path) ?? {};
  return (
    <section class="stack" aria-label="Measured indexes">
      <div class="head">
        <div>
          <h2>Measured indexes</h2>
          <p class="muted" role="status">
            {step ? progressText(step) : "Builds indexes for the most expensive statements on a temporary copy."}
          </p>
        </div>
        <button
          type="button"
          class={step ? "button" : "button primary"}
          onClick={() => (step ? abort?.abort() : start(path))}
        >
          {step ? "Cancel measurement" : "Measure indexes"}
        </button>
      </div>
      {answer?.problem && <Failure what="The indexes could not be measured" problem={answer.problem} />}
      {answer?.value && endedAt && (
        <p class="muted small">
          Measured: <Clock at={endedAt} />
        </p>
      )}
      {answer?.value && <Result {...answer.value} />}
    </section>
  );
}

function Result({ indexes, statements, incomplete }: Measurement) {
  const open = statements.filter(({ outcome }) => outcome === "unproven" || outcome === "skipped");
  return (
    <>
      <Incomplete reasons={incomplete} />
      <p>
        Statements considered: {statements.length}. Indexes recommended: {indexes.length}.
      </p>
      {indexes.map((index, position) => (
        <article class="card" key={position}>
          <h3>
            Index on <bdi>{index.table}</bdi> <bdi class="badge">{index.database}</bdi>
          </h3>
          <p>
            It occupies <Bytes size={index.size_bytes} />
            {typeof index.wal_bytes_per_row === "number" &&
              `, and adds ${Math.round(index.wal_bytes_per_row)} bytes of WAL per inserted row`}
            .
          </p>
          {index.statements.map((at) => statements[at] && <Figures key={at} {...statements[at]} />)}
          <Sql name={`SQL of index ${position + 1}`} statements={index.sql} />
        </article>
      ))}
      {open.length > 0 && (
        <details>
          <summary>Statements without a proven result: {open.length}</summary>
          {open.map((statement, position) => (
            <article class="card" key={position}>
              <Figures {...statement} />
              <Sql name={`Unproven SQL ${position + 1}`} statements={statement.unproven_sql} />
            </article>
          ))}
        </details>
      )}
    </>
  );
}

function Figures({ query, calls, before, after, note, estimated_cost_ratio }: Statement) {
  const whole = (number: number) => Math.round(number).toLocaleString("en");
  return (
    <div>
      <p class="mono">{query}</p>
      {before && after && (
        <p>
          <strong>
            Pages per call: {whole(before.pages)} before, {whole(after.pages)} after.
          </strong>{" "}
          Time: {before.ms.toFixed(2)} ms before, {after.ms.toFixed(2)} ms after. Calls: {whole(calls)}.
        </p>
      )}
      {note && <p class="muted">{sentence(note)}</p>}
      {typeof estimated_cost_ratio === "number" && (
        <p>Estimate, not measured: the planner's cost falls to {(100 * estimated_cost_ratio).toFixed(1)}%.</p>
      )}
    </div>
  );
}
