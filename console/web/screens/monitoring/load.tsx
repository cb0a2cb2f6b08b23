import { type Period, useActivity } from "../../parts/activity";
import { addressWith } from "../../parts/address";
import { Loaded } from "../../parts/failure";
import { Select } from "../../parts/field";
import { PastStatement } from "../../parts/past-statement";
import { clockTime } from "../../parts/time";
import { go, place } from "../../router";
import type { ActivityReport } from "../../types";
import { LoadChart } from "./load-chart";
import { LoadDetails } from "./load-details";

/** The period that the address names. */
function selectedPeriod(): Period | undefined {
  const { query } = place.value;
  const [from, to] = [Date.parse(query.get("from") ?? ""), Date.parse(query.get("to") ?? "")];
  return from < to ? { from, to } : undefined;
}

function select(period?: Period) {
  const time = (ms?: number) => (ms === undefined ? undefined : new Date(ms).toISOString());
  go(addressWith({ from: time(period?.from), to: time(period?.to), statement: undefined }), { replace: true });
}

/** What sessions waited for in the last minutes, and the details of a part of that time. */
export function Load({ project, branch, minutes }: { project: string; branch: string; minutes: number }) {
  const selected = selectedPeriod();
  const whole = useActivity(project, branch, minutes);
  const part = useActivity(project, branch, selected);
  const details = (report: ActivityReport) => (
    <>
      <LoadDetails report={report} select={select} />
      <PastStatement project={project} branch={branch} rows={report.statements} />
    </>
  );
  return (
    <section class="card load">
      <h2>Load</h2>
      <p class="muted">Active sessions, by what they waited for. Drag across the chart to examine a period.</p>
      <Loaded got={whole} what="The activity history">
        {(report) => (
          <>
            <LoadChart report={report} selected={selected} select={select} />
            <Bounds report={report} selected={selected} />
            {selected ? (
              <Loaded got={part} what="The selected period">
                {details}
              </Loaded>
            ) : (
              details(report)
            )}
          </>
        )}
      </Loaded>
    </section>
  );
}

/** Selects a period without a pointer. */
function Bounds({ report, selected }: { report: ActivityReport; selected: Period | undefined }) {
  const [begin, end] = [Date.parse(report.from), Date.parse(report.to)];
  const { from, to } = selected ?? { from: begin, to: end };
  const points = report.sampled_s.map((_, at) => begin + at * report.step_s * 1000);
  const times = [...new Set([...points, end, from, to])].sort((a, b) => a - b);
  const options = (fits: (time: number) => boolean) =>
    times.filter(fits).map((time) => ({ value: String(time), name: clockTime(time) }));
  return (
    <div class="choices">
      <Select
        label="From"
        value={String(from)}
        options={options((time) => time < to)}
        onChange={(time) => select({ from: Number(time), to })}
      />
      <Select
        label="To"
        value={String(to)}
        options={options((time) => time > from)}
        onChange={(time) => select({ from, to: Number(time) })}
      />
      {selected && (
        <button type="button" class="button" onClick={() => select()}>
          Clear selection
        </button>
      )}
    </div>
  );
}
