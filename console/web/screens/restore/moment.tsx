import { useEffect, useRef, useState } from "preact/hooks";
import type { Problem } from "../../api";
import { useGet } from "../../data";
import { bytes } from "../../parts/amounts";
import { Failure } from "../../parts/failure";
import { Segments } from "../../parts/segments";
import { clockTime, duration, exactTime } from "../../parts/time";
import { TimeField } from "../../parts/time-field";
import { Validity, useValidity } from "../../parts/validity";
import { place, setQuery } from "../../router";
import type { Loss, StoredBranch, Wal } from "../../types";
import { type History, SECOND, type Span, type Wanted, findChange, walPath, whereLost } from "./history";
import { Look } from "./look";
import { Slider, Strip, lossText } from "./slider";
import { Take } from "./take";

const HOUR = 3_600_000;
const RANGES = [
  { name: "All", value: Infinity },
  { name: "Day", value: 24 * HOUR },
  { name: "Hour", value: HOUR },
  { name: "Minute", value: 60 * SECOND },
];
const SHORTEST = 20 * SECOND;
/** While somebody zooms or drags, nothing is asked. */
const PAUSE_MS = 150;

interface MomentProps {
  project: string;
  branch: StoredBranch;
  history: History;
  /** By the clock here. */
  loadedAt: number;
  /** Asks how far the history reaches now. */
  reload: () => Promise<void>;
}

/** A part of the history around a moment, as far as it is kept. */
function around(whole: Span, middle: number, length: number): Span {
  const wanted = Math.max(length, SHORTEST);
  const { from, to } = whole;
  if (wanted >= to - from) return whole;
  const begin = Math.min(Math.max(middle - wanted / 2, from), to - wanted);
  return { from: begin, to: begin + wanted };
}

/** Where one begins: what the address says, else now, so that the last change is found from there. */
function first({ from, to }: Span): number {
  const asked = Date.parse(place.value.query.get("at") ?? "");
  return Number.isNaN(asked) ? to : Math.min(Math.max(asked, from), to);
}

/** Finds the moment, shows what was there, and takes it. */
export function Moment({ project, branch, history, loadedAt, reload }: MomentProps) {
  const [at, setAt] = useState(() => first(history));
  const [span, setSpan] = useState<Span>(history);
  const [found, setFound] = useState<{ text?: string; problem?: Problem; end?: number }>();
  const { isValid, report } = useValidity();
  const [isSearching, setIsSearching] = useState(false);
  /** How often the branch was given another state here: what was compared before that is no longer so. */
  const [restores, setRestores] = useState(0);
  const before = useRef(history);
  if (before.current !== history) {
    if (span === before.current) setSpan(history);
    before.current = history;
  }
  const asked = useSettled(span);
  const isWhole = asked.from === history.from && asked.to === history.to;
  const got = useGet<Wal>(isWhole ? undefined : walPath(project, branch.id, asked));
  // Until the new picture is there, the old one is moved.
  const last = useRef(history.wal);
  if (isWhole) last.current = history.wal;
  else if (got.value) last.current = got.value;

  const move = (to: number, isDone = true) => {
    setAt(to);
    setFound(undefined);
    if (to < span.from || to > span.to) setSpan(around(history, to, span.to - span.from));
    if (to > history.to) void reload();
    if (isDone) setQuery("at", new Date(to).toISOString());
  };
  const zoom = (factor: number, middle: number) => {
    const length = (span.to - span.from) * factor;
    // What is under the pointer stays there.
    const part = (middle - span.from) / (span.to - span.from);
    setSpan(around(history, middle + (0.5 - part) * length, length));
  };
  /** Goes to the moment right before a change. */
  const goBefore = async (where: Span, wanted: Wanted, nothing: string) => {
    setIsSearching(true);
    const { value, problem } = Math.min(where.to, now()) <= where.from ? {} : await findChange(project, branch.id, where, wanted);
    setIsSearching(false);
    if (!value) return setFound(problem ? { problem } : { text: nothing });
    move(Math.max(value.from, history.from));
    setFound({ text: `Just before the ${wanted === "largest" ? "largest change of that minute, at" : "change of"} ${toSecond(value.to)}.`, end: value.to });
  };
  const goToLoss = (loss: Loss) => {
    const { wanted, ...where } = whereLost(loss, history);
    return goBefore(where, wanted, "Nothing was written in that minute.");
  };
  // A moment that is surely there already.
  const now = () => history.to + Math.max(0, Date.now() - loadedAt - SECOND);
  // Until a time is selected, the last change may be later than the loaded history.
  const selected = place.value.query.has("at") ? at : Infinity;
  const length = span.to - span.from;
  const ranges = RANGES.filter(({ value }) => value === Infinity || value < history.to - history.from);
  const shown = ranges.find(({ value }) => (value === Infinity ? span === history : Math.abs(value - length) < SECOND));
  return (
    <>
      <section class="card moment" aria-label="Recovery target">
        <div class="moment-head">
          <p class="moment-time">
            <strong>{exactTime(at)}</strong> <span class="muted">{now() - at < SECOND ? "now" : `${duration(now() - at)} ago`}</span>
          </p>
          {ranges.length > 1 && <Segments label="Shown" options={ranges} value={shown?.value} onChange={(length) => setSpan(around(history, at, length))} />}
        </div>
        <p class="muted small">{scaleText(last.current)}</p>
        <Slider history={history} span={span} wal={last.current} at={at} move={move} zoom={zoom} />
        <Strip history={history} span={span} at={at} show={(middle) => setSpan(around(history, middle, length))} />
        <Losses losses={history.wal.losses ?? []} isSearching={isSearching} go={goToLoss} />
        {Boolean(history.wal.losses?.length) && (
          <p class="muted small">
            Markers are estimates that include system catalogs and rollbacks. <i>Undo a transaction</i> has exact row counts.
          </p>
        )}
        <p class="moment-ends muted small">
          <span>History since {clockTime(history.from)}</span>
          <span>
            Until {clockTime(history.to)}
            <button class="button quiet" onClick={reload}>
              Refresh
            </button>
          </span>
        </p>
        {got.problem && <Failure what="Could not load the write activity" problem={got.problem} retry={got.reload} />}
        <div class="moment-foot">
          <Validity.Provider value={report}>
            <TimeField
              label="Exact time"
              value={at}
              onChange={move}
              min={history.from}
              max={now()}
              beforeMin={`the history is kept from ${clockTime(history.from)} on`}
              afterMax={`it is ${clockTime(now())} now`}
            />
          </Validity.Provider>
          <div class="row">
            <button class="button" disabled={isSearching} onClick={() => goBefore({ from: history.from, to: selected }, "last", "The retained history has no earlier write.")}>
              ← Before the last change
            </button>
            <button class="button" disabled={isSearching} onClick={() => goBefore({ from: found?.end ?? at, to: Infinity }, "first", "Nothing was written after it.")}>
              Next change →
            </button>
          </div>
          <p class="muted" role="status">
            {isSearching ? "Searching…" : (found?.text ?? written(last.current, at))}
          </p>
        </div>
        {found?.problem && <Failure what="The change was not found" problem={found.problem} />}
      </section>
      <fieldset class="stack moment-actions" disabled={!isValid}>
        <Look key={restores} project={project} branch={branch} at={at} now={now} />
        <Take project={project} branch={branch} at={at} restored={() => setRestores((count) => count + 1)} />
      </fieldset>
    </>
  );
}

const MOST_LOSSES = 5;

interface LossesProps {
  losses: Loss[];
  isSearching: boolean;
  go: (loss: Loss) => void;
}

/** Where most people want to go. */
function Losses({ losses, isSearching, go }: LossesProps) {
  if (losses.length === 0) return null;
  return (
    <ul class="moment-losses" aria-label="Possible mass deletions">
      {losses
        .slice(-MOST_LOSSES)
        .reverse()
        .map((loss) => (
          <li key={loss.at}>
            <button class="button small" disabled={isSearching} title="Selects the time just before it" onClick={() => go(loss)}>
              {clockTime(new Date(loss.at).getTime())}: {lossText(loss)}
            </button>
          </li>
        ))}
    </ul>
  );
}

/** The unit and the scale of the chart. */
function scaleText({ points, from, kept_from }: Wal): string {
  const most = Math.max(0, ...points.map((point) => point.bytes));
  if (most === 0) return "No WAL was written in this period.";
  const step = Date.parse(points.at(-1)!.at) - Date.parse(points.at(-2)?.at ?? kept_from ?? from);
  return `WAL written per ${duration(step)}, on a cube-root scale. The tallest bar is ${bytes(most)}.`;
}

/** What was written around a moment, as far as the picture tells. */
function written({ points, from }: Wal, at: number): string {
  const place = points.findIndex((point) => new Date(point.at).getTime() >= at);
  const point = points[place];
  if (!point) return "";
  const [begin, end] = [points[place - 1]?.at ?? from, point.at].map((time) => new Date(time).getTime()) as [number, number];
  const amount = point.bytes === 0 ? "Nothing was" : `${bytes(point.bytes)} were`;
  const show = end - begin < 120 * SECOND ? toSecond : clockTime;
  return `${amount} written from ${show(begin)} to ${show(end)}.`;
}

const toSecond = (at: number) => `${clockTime(at)}:${String(new Date(at).getSeconds()).padStart(2, "0")}`;

/** A value as soon as it stays the same for a moment. */
function useSettled<T>(value: T): T {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(value), PAUSE_MS);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}
