import { useState } from "preact/hooks";
import { type Period, WAIT_NAMES } from "../../parts/activity";
import { clockTime } from "../../parts/time";
import type { ActivityReport } from "../../types";

interface LoadChartProps {
  report: ActivityReport;
  selected: Period | undefined;
  select: (period: Period) => void;
}

const TICKS = [0, 0.25, 0.5, 0.75, 1];
const number = new Intl.NumberFormat("en", { maximumFractionDigits: 2 });

/** The average number of active sessions, stacked by wait class. Dragging selects a period. */
export function LoadChart({ report, selected, select }: LoadChartProps) {
  const [anchor, setAnchor] = useState<number>();
  const [pointed, setPointed] = useState<number>();
  const { load, sampled_s } = report;
  const [begin, step, count] = [Date.parse(report.from), report.step_s * 1000, sampled_s.length];
  const below = (at: number, classes = load.length) =>
    load.slice(0, classes).reduce((sum, { sessions }) => sum + (sessions[at] ?? 0), 0);
  const peak = Math.max(...sampled_s.map((_, at) => below(at)));
  const top = Math.max(1, Math.ceil(peak));
  const pointAt = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    return Math.max(0, Math.min(count - 1, Math.floor(((event.clientX - left) / width) * count)));
  };
  const between = (one: number, other: number) => ({
    from: begin + Math.min(one, other) * step,
    to: begin + (Math.max(one, other) + 1) * step,
  });
  const marked = anchor === undefined ? selected : between(anchor, pointed ?? anchor);
  const bar = (at: number, from: number, to: number) => `M${at} ${top - from}h1V${top - to}h-1z`;
  return (
    <div class="load-chart">
      <div class="load-scale muted" aria-hidden="true">
        <span>{top}</span>
        <span>0</span>
      </div>
      <svg
        viewBox={`0 0 ${count} ${top}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`Load: at most ${number.format(peak)} active sessions`}
        onPointerDown={(event) => {
          event.currentTarget.setPointerCapture(event.pointerId);
          setAnchor(pointAt(event));
        }}
        onPointerMove={(event) => setPointed(pointAt(event))}
        onPointerLeave={() => setPointed(undefined)}
        onPointerCancel={() => setAnchor(undefined)}
        onPointerUp={(event) => {
          if (anchor !== undefined) select(between(anchor, pointAt(event)));
          setAnchor(undefined);
        }}
      >
        <path class="load-gap" d={sampled_s.map((seconds, at) => (seconds > 0 ? "" : bar(at, 0, top))).join("")} />
        {load.map((series, layer) => (
          <path
            key={series.class}
            data-wait={series.class}
            d={series.sessions
              .map((value, at) => (value ? bar(at, below(at, layer), below(at, layer + 1)) : ""))
              .join("")}
          />
        ))}
        {marked && (
          <rect
            class="load-selected"
            x={(marked.from - begin) / step}
            width={(marked.to - marked.from) / step}
            height={top}
          />
        )}
      </svg>
      <div class="load-times muted" aria-hidden="true">
        {TICKS.map((share) => (
          <span key={share}>{clockTime(begin + share * count * step)}</span>
        ))}
      </div>
      <ul class="load-legend">
        {load.map((series) => (
          <li key={series.class}>
            <span class="load-key" data-wait={series.class} /> {WAIT_NAMES[series.class]}
            {pointed !== undefined && series.sessions[pointed] != null && (
              <strong>{number.format(series.sessions[pointed])}</strong>
            )}
          </li>
        ))}
        <li>
          <span class="load-key load-gap" /> No samples
        </li>
        {pointed !== undefined && <li class="muted">at {clockTime(begin + pointed * step)}</li>}
      </ul>
    </div>
  );
}
