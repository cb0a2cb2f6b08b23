import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Bytes } from "../../parts/amounts";
import { mainCompute } from "../../parts/compute";
import { Icon } from "../../parts/icon";
import { Badge, StateBadge } from "../../parts/state";
import { exactTime } from "../../parts/time";
import { useWindow } from "../../parts/window";
import type { StoredBranch } from "../../types";
import { type Axis, axisOf } from "./axis";
import { type Line, linesOf } from "./tree";

const HEIGHT = 52;
/** Deeper ones are not moved in any further. */
const DEEPEST = 6;

interface ListProps {
  branches: readonly StoredBranch[];
  /** The IDs of the branches that have their own passwords. */
  ownPasswords: ReadonlyMap<string, boolean>;
  /** Only names and ids with this. */
  text: string;
  /** Id of the one whose details are shown. */
  chosen?: string;
  choose: (id: string, byKey: boolean) => void;
}

/** All branches as a tree, each with its time. Arrow keys move, open and close; Enter shows details. */
export function BranchList({ branches, ownPasswords, text, chosen, choose }: ListProps) {
  const [closed, setClosed] = useState<ReadonlySet<string>>(new Set());
  const [focused, setFocused] = useState(chosen);
  const body = useRef<HTMLDivElement>(null);
  const lines = useMemo(() => linesOf(branches, closed, text), [branches, closed, text]);
  const axis = useMemo(() => axisOf(branches.flatMap(momentsOf), Date.now()), [branches]);
  const hasSeveralVersions = branches.some((one) => one.pg_version !== branches[0]!.pg_version);
  const [first, end] = useWindow(body, lines.length, HEIGHT);
  const active = Math.max(0, lines.findIndex((line) => line.branch.id === (focused ?? chosen)));
  const drawn = Array.from({ length: end - first }, (_, at) => first + at);
  // The line that has the focus must not vanish when it is scrolled away.
  if (lines.length > 0 && (active < first || active >= end)) drawn.push(active);

  const toggle = ({ branch, isOpen }: Line) => {
    const next = new Set(closed);
    if (isOpen) next.add(branch.id);
    else next.delete(branch.id);
    setClosed(next);
  };
  const move = (event: KeyboardEvent) => {
    const line = lines[active];
    if (!line || event.ctrlKey || event.metaKey || event.altKey) return;
    const page = Math.max(1, Math.floor(innerHeight / HEIGHT) - 3);
    const steps: Record<string, number | undefined> = {
      ArrowDown: active + 1,
      ArrowUp: active - 1,
      PageDown: active + page,
      PageUp: active - page,
      Home: 0,
      End: lines.length - 1,
      ArrowRight: line.isOpen ? active + 1 : active,
      ArrowLeft: line.isOpen ? active : (line.parent ?? active),
    };
    const to = steps[event.key];
    if (event.key === "Enter" || event.key === " ") choose(line.branch.id, true);
    else if (to === undefined) return;
    else if ((event.key === "ArrowRight" && line.isOpen === false) || (event.key === "ArrowLeft" && line.isOpen)) toggle(line);
    else focus(Math.max(0, Math.min(to, lines.length - 1)));
    event.preventDefault();
  };
  const focus = (at: number) => {
    setFocused(lines[at]!.branch.id);
    requestAnimationFrame(() => body.current?.querySelector<HTMLElement>(`[data-line="${at}"]`)?.focus());
  };

  const shown = lines.findIndex((line) => line.branch.id === chosen);
  useEffect(() => {
    // Whoever comes by a link to a branch sees it.
    const top = body.current!.getBoundingClientRect().top + shown * HEIGHT;
    if (shown >= 0 && (top < 0 || top > innerHeight - HEIGHT)) scrollBy({ top: top - innerHeight / 3 });
  }, [chosen]);
  return (
    <div class="branches">
      <div class="branches-head branches-line" aria-hidden="true">
        <span>Branch</span>
        <span class="branches-axis">
          {axis.names.map(({ x, text }) => (
            <span key={text} style={{ left: percent(x) }}>
              {text}
            </span>
          ))}
        </span>
        <span class="number">WAL written</span>
      </div>
      <div ref={body} class="branches-body" role="tree" aria-label="Branches" style={{ height: `${lines.length * HEIGHT}px` }} onKeyDown={move}>
        {drawn.map((at) => {
          const line = lines[at]!;
          const { branch } = line;
          return (
            <div
              key={branch.id}
              class="branches-line"
              role="treeitem"
              aria-level={line.level}
              aria-posinset={line.place}
              aria-setsize={line.siblings}
              aria-expanded={line.isOpen}
              aria-selected={branch.id === chosen}
              data-line={at}
              tabIndex={at === active ? 0 : -1}
              style={{ height: `${HEIGHT}px`, transform: `translateY(${at * HEIGHT}px)` }}
              onFocus={() => setFocused(branch.id)}
              onClick={() => choose(branch.id, false)}
            >
              <Name line={line} showsVersion={hasSeveralVersions} hasOwnPasswords={ownPasswords.has(branch.id)} toggle={() => toggle(line)} />
              <Time branch={branch} axis={axis} />
              <span class="number">
                <Bytes size={branch.own_bytes} />
              </span>
            </div>
          );
        })}
        {shown >= 0 && <Origin line={lines[shown]!} at={shown} axis={axis} />}
      </div>
    </div>
  );
}

const percent = (part: number) => `${(part * 100).toFixed(2)}%`;
const time = (text: string) => new Date(text).getTime();
const beginOf = (branch: StoredBranch) => time(branch.parent_time ?? branch.created_at);
const momentsOf = (branch: StoredBranch) => [beginOf(branch), ...(branch.expires_at ? [time(branch.expires_at)] : [])];

function Name({ line: { branch, isOpen, goesOn }, showsVersion, hasOwnPasswords, toggle }: { line: Line; showsVersion: boolean; hasOwnPasswords: boolean; toggle: () => void }) {
  const compute = mainCompute(branch);
  const guides = goesOn.slice(1).slice(-DEEPEST);
  return (
    <span class="branches-name">
      {guides.map((more, at) => (
        <span key={at} class="branches-guide" data-more={more} data-turns={at === guides.length - 1} />
      ))}
      <span
        class="branches-toggle"
        data-open={isOpen}
        onClick={(event) => {
          if (isOpen === undefined) return;
          event.stopPropagation();
          toggle();
        }}
      >
        {isOpen !== undefined && <Icon name="down" />}
      </span>
      <span class="branches-words">
        <span class="branches-title" title={branch.name}>
          <bdi class="cut">{branch.name}</bdi>
          {branch.is_default && <Badge>default</Badge>}
          {branch.is_protected && <Badge>protected</Badge>}
          {hasOwnPasswords && <Badge>own passwords</Badge>}
          {showsVersion && <Badge>PG {branch.pg_version}</Badge>}
        </span>
        <span class="small">{compute ? <StateBadge endpoint={compute.id} isAwake={compute.is_awake} reason={compute.reason} code={compute.reason_code} trouble={compute.trouble} /> : <span class="muted">No compute</span>}</span>
      </span>
    </span>
  );
}

/** From where it was made to now, and to its end if it has one. */
function Time({ branch, axis }: { branch: StoredBranch; axis: Axis }) {
  const begin = beginOf(branch);
  const end = branch.expires_at && time(branch.expires_at);
  const [from, now] = [axis.x(begin), axis.x(axis.now)];
  const title = `Since ${exactTime(begin)}${end ? `, until ${exactTime(end)}` : ""}`;
  return (
    <span class="branches-time" title={title}>
      <span class="branches-life" style={{ left: percent(from), width: percent(Math.max(0, now - from)) }} />
      {end && <span class="branches-rest" style={{ left: percent(now), width: percent(axis.x(end) - now) }} />}
    </span>
  );
}

/** Leads from the chosen branch up to the moment of its parent that it was made from. */
function Origin({ line, at, axis }: { line: Line; at: number; axis: Axis }) {
  if (line.parent === undefined) return null;
  const style = { height: `${(at - line.parent) * HEIGHT}px`, transform: `translateY(${(line.parent + 0.5) * HEIGHT}px)` };
  return (
    <div class="branches-line branches-origin" style={style} aria-hidden="true">
      <span />
      <span class="branches-time">
        <span style={{ left: percent(axis.x(beginOf(line.branch))) }} />
      </span>
      <span />
    </div>
  );
}
