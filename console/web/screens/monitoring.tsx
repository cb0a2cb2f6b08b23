import { useMemo, useRef } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { HOUR, RANGES, chosenMinutes } from "../parts/activity";
import { Loaded } from "../parts/failure";
import { inLocalTime } from "../parts/local-time";
import { marked } from "../parts/marked";
import { OnBranch } from "../parts/on-branch";
import { Segments } from "../parts/segments";
import { Clock, clockTime } from "../parts/time";
import { isOnCall, mayWriteData } from "../permissions";
import { setQuery } from "../router";
import type { Series } from "../types";
import { CHARTS } from "./monitoring/charts";
import { ChartCard, pointed } from "./monitoring/card";
import { Load } from "./monitoring/load";
import { sinceMade, timesOf } from "./monitoring/sleep";

const LIVE_S = 10;

export default function Monitoring({ project }: Params) {
  const minutes = chosenMinutes() ?? HOUR;
  return (
    <div class="stack">
      <h1>Monitoring</h1>
      <OnBranch project={project}>
        {(branch) => (
          <>
            <div class="choices">
              <Segments label="Time" options={RANGES} value={minutes} onChange={(value) => setQuery("minutes", value === HOUR ? "" : String(value))} />
            </div>
            {(mayWriteData() || isOnCall()) && <Load project={project} branch={branch.id} minutes={minutes} />}
            <Charts key={branch.id} path={url`/ogel/v1/projects/${project}/branches/${branch.id}/series?minutes=${minutes}`} made={branch.created_at} />
          </>
        )}
      </OnBranch>
    </div>
  );
}

function Charts({ path, made }: { path: string; made: string }) {
  const got = useGet<Series>(path, LIVE_S);
  // Until another range is there, the last one stays.
  const last = useRef<Series>(undefined);
  last.current = useMemo(() => got.value && sinceMade(got.value, made), [got.value, made]) ?? last.current;
  return (
    <Loaded got={{ ...got, value: last.current, at: got.at ?? Date.now() }} what="The charts">
      {(series) => (
        <>
          <Pointed series={series} />
          <ul class="charts">
            {CHARTS.map((chart) => (
              <ChartCard key={chart.series} chart={chart} series={series} />
            ))}
          </ul>
          <Marks series={series} />
        </>
      )}
    </Loaded>
  );
}

/** Where the pointer is, in all charts at once, and what happened there. */
function Pointed({ series }: { series: Series }) {
  const at = pointed.value;
  const time = at === undefined ? undefined : timesOf(series)[at];
  const near = time === undefined ? undefined : series.marks.findLast((mark) => Math.abs(new Date(mark.at).getTime() / 1000 - time) <= series.step_s);
  return (
    <p class="charts-pointed muted">
      {time === undefined ? (
        <>
          <span class="charts-asleep" /> suspended <span class="charts-mark" /> woken or restored
        </>
      ) : (
        <>
          {clockTime(time * 1000)} {near && marked(inLocalTime(near.text))}
        </>
      )}
    </p>
  );
}

const MOST_MARKS = 50;

function Marks({ series: { marks } }: { series: Series }) {
  if (marks.length === 0) return null;
  return (
    <section class="stack">
      <h2>Events</h2>
      <ol class="card charts-marks">
        {marks
          .slice(-MOST_MARKS)
          .reverse()
          .map(({ at, text }) => (
            <li key={at + text}>
              <span class="muted">
                <Clock at={at} />
              </span>
              <span>{marked(inLocalTime(text))}</span>
            </li>
          ))}
      </ol>
    </section>
  );
}
