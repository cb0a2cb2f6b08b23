import type { ComponentChildren } from "preact";
import { useEffect, useId, useMemo, useRef, useState } from "preact/hooks";
import type { Cell } from "../sql";
import { toast } from "./toast";
import { useWindow } from "./window";

export interface GridColumn {
  name: string;
  type: string;
  /** Makes the name a button. */
  sort?: () => void;
  sorted?: "ascending" | "descending";
}

/** A cell by its row and column, from 0. */
export type At = readonly [row: number, column: number];

interface GridProps {
  /** Names it for screen readers. */
  label: string;
  columns: readonly GridColumn[];
  /** A row that is not there yet may lack values. */
  rows: readonly (readonly (Cell | undefined)[])[];
  /** How many there are: more may be added to the same list. */
  count: number;
  /** Shows a cell whole: Enter, or a double click. */
  open: (at: At) => void;
  /** Rows that are chosen, the first and the last. */
  choose?: (first: number, last: number) => void;
  /** A word of a row's state, as "deleted", for its looks. */
  mark?: (row: number) => string | undefined;
  /** A cell that is selected and scrolled into view whenever this value is another. */
  target?: At;
}

const ROW_HEIGHT = 28;
const CHAR_WIDTH = 7.7;
const MOST_DRAWN = 200;
const SPARE = 400;
const SAMPLED = 50;
/** Whoever asks the database for the first 1,025 characters does not know how many there are. */
const ASKED = 1025;
const START: [At, At] = [[0, 0], [0, 0]];
const NUMBERS = /^((big|small)?int|float|numeric|real|double|money|oid$)(?!.*\]$)/;

/** Results of any length and width: only what is in view is drawn. Arrow keys move, with Shift they choose; Ctrl+C copies as TSV. */
export function Grid({ label, columns, rows, count, open, choose, mark, target }: GridProps) {
  const id = useId();
  const box = useRef<HTMLDivElement>(null);
  const body = useRef<HTMLDivElement>(null);
  const [firstRow, endRow] = useWindow(body, count, ROW_HEIGHT);
  const [chosen, setChosen] = useState<[At, At]>();
  const [anchor, active] = chosen ?? START;
  const edges = useMemo(() => layOut(columns, rows.slice(0, SAMPLED)), [columns, rows, count > 0]);
  const [left, setLeft] = useState([0, 2000]);
  const measure = () => {
    const { scrollLeft, clientWidth } = box.current!;
    const place = Math.floor(scrollLeft / SPARE) * SPARE;
    setLeft((old) => (old[0] === place && old[1] === clientWidth ? old : [place, clientWidth]));
  };
  useEffect(measure, [columns]);

  const inView = (column: number) => edges[column + 1]! > left[0]! - SPARE && edges[column]! < left[0]! + left[1]! + 2 * SPARE;
  const drawn = columns.map((_, column) => column).filter(inView);
  const [top, bottom] = order(anchor[0], active[0]);
  const [from, to] = order(anchor[1], active[1]);
  const isActiveDrawn = active[0] >= firstRow && active[0] < endRow && drawn.includes(active[1]);

  const move = (at: At, isMore: boolean) => {
    const next: At = [clamp(at[0], count), clamp(at[1], columns.length)];
    const start = isMore ? anchor : next;
    setChosen([start, next]);
    choose?.(...order(start[0], next[0]));
    show(box.current!, next, edges);
  };
  useEffect(() => target && move(target, false), [target]);
  const press = (event: KeyboardEvent) => {
    if (event.target !== event.currentTarget || count === 0) return;
    const [row, column] = active;
    const page = Math.max(1, Math.floor(box.current!.clientHeight / ROW_HEIGHT) - 2);
    const isFar = event.ctrlKey || event.metaKey;
    const steps: Record<string, At> = {
      ArrowDown: [isFar ? count : row + 1, column],
      ArrowUp: [isFar ? 0 : row - 1, column],
      ArrowLeft: [row, isFar ? 0 : column - 1],
      ArrowRight: [row, isFar ? columns.length : column + 1],
      PageDown: [row + page, column],
      PageUp: [row - page, column],
      Home: [isFar ? 0 : row, 0],
      End: [isFar ? count : row, columns.length],
    };
    const step = steps[event.key];
    if (step) move(step, event.shiftKey);
    else if (event.key === "Enter" || event.key === "F2") open(active);
    else if (event.key === "a" && isFar) {
      setChosen([[0, 0], [count - 1, columns.length - 1]]);
      choose?.(0, count - 1);
    } else return;
    event.preventDefault();
  };
  const copy = (event: ClipboardEvent) => {
    // Text that is marked with the mouse is copied as such.
    if (!getSelection()?.isCollapsed || count === 0) return;
    const cells = rows.slice(top, bottom + 1).map((row) => row.slice(from, to + 1));
    event.clipboardData!.setData("text/plain", asTsv(cells));
    event.preventDefault();
    const cut = cells.flat().filter((cell) => typeof cell === "object" && cell !== null).length;
    if (cut > 0) toast(`${cut === 1 ? "A long cell was" : `${cut} long cells were`} copied without the end: open a cell to copy it whole`, "problem");
  };
  const pointAt = (event: MouseEvent): At | undefined => {
    const { at } = (event.target as Element).closest<HTMLElement>("[data-at]")?.dataset ?? {};
    return at?.split(",").map(Number) as unknown as At;
  };

  return (
    <div
      ref={box}
      class="grid"
      role="grid"
      aria-label={label}
      aria-rowcount={count + 1}
      aria-colcount={columns.length}
      aria-multiselectable="true"
      aria-activedescendant={isActiveDrawn ? `${id}-active` : undefined}
      tabIndex={0}
      onKeyDown={press}
      onCopy={copy}
      onScroll={measure}
      onMouseDown={(event) => {
        const at = pointAt(event);
        if (at && event.button === 0) move(at, event.shiftKey);
      }}
      onMouseOver={(event) => {
        const at = event.buttons === 1 && pointAt(event);
        if (at) move(at, true);
      }}
      onDblClick={(event) => {
        const at = pointAt(event);
        if (at) open(at);
      }}
    >
      <div class="grid-head" role="row" aria-rowindex={1} style={{ width: `${edges.at(-1)}px` }}>
        {drawn.map((at) => (
          <div key={at} role="columnheader" aria-colindex={at + 1} aria-sort={columns[at]!.sorted} style={placed(edges, at)} title={`${columns[at]!.name}: ${columns[at]!.type}`}>
            <Name {...columns[at]!} />
          </div>
        ))}
      </div>
      <div ref={body} class="grid-body" role="rowgroup" style={{ width: `${edges.at(-1)}px`, height: `${count * ROW_HEIGHT}px` }}>
        {Array.from({ length: endRow - firstRow }, (_, index) => firstRow + index).map((row) => (
          <div key={row} class="grid-row" role="row" aria-rowindex={row + 2} data-mark={mark?.(row)} style={{ transform: `translateY(${row * ROW_HEIGHT}px)` }}>
            {drawn.map((column) => {
              const isActive = row === active[0] && column === active[1];
              const isChosen = chosen !== undefined && row >= top && row <= bottom && column >= from && column <= to;
              return (
                <div
                  key={column}
                  id={isActive ? `${id}-active` : undefined}
                  class={NUMBERS.test(columns[column]!.type) ? "number" : undefined}
                  role="gridcell"
                  aria-colindex={column + 1}
                  aria-selected={isChosen}
                  data-at={`${row},${column}`}
                  data-active={isActive || undefined}
                  style={placed(edges, column)}
                >
                  {drawCell(rows[row]![column])}
                </div>
              );
            })}
          </div>
        ))}
      </div>
    </div>
  );
}

function Name({ name, type, sort }: GridColumn) {
  const text = (
    <>
      <bdi>{name}</bdi> <span class="grid-type">{type}</span>
    </>
  );
  return sort ? (
    <button type="button" onClick={sort}>
      {text}
    </button>
  ) : (
    text
  );
}

function drawCell(cell: Cell | undefined): ComponentChildren {
  if (cell === undefined) return <span class="grid-null">default</span>;
  if (cell === null) return <span class="grid-null">NULL</span>;
  const text = typeof cell === "string" ? cell : cell.cut;
  const start = text.length > MOST_DRAWN ? `${text.slice(0, MOST_DRAWN)}…` : text;
  if (typeof cell === "string") return <bdi>{start}</bdi>;
  return (
    <>
      <span class="grid-cut">{cell.chars > ASKED ? `${cell.chars.toLocaleString("en")} characters` : "long"}</span> <bdi>{start}</bdi>
    </>
  );
}

/** Where each column begins, and where the last one ends: as wide as the first rows need. */
function layOut(columns: readonly GridColumn[], rows: GridProps["rows"]): number[] {
  const edges = [0];
  for (const [at, { name, type }] of columns.entries()) {
    const lengths = rows.map((row) => {
      const cell = row[at] ?? null;
      return cell === null ? 4 : typeof cell === "string" ? cell.length : 99;
    });
    const chars = Math.min(42, Math.max(name.length + type.length + 3, ...lengths));
    edges.push(edges.at(-1)! + Math.max(56, Math.round(chars * CHAR_WIDTH) + 20));
  }
  return edges;
}

const placed = (edges: number[], column: number) => ({ left: `${edges[column]}px`, width: `${edges[column + 1]! - edges[column]!}px` });
const clamp = (at: number, count: number) => Math.max(0, Math.min(at, count - 1));
const order = (a: number, b: number): [number, number] => (a < b ? [a, b] : [b, a]);

/** Scrolls no further than needed. The head covers the first line. */
function show(box: HTMLElement, [row, column]: At, edges: number[]): void {
  const [top, head] = [row * ROW_HEIGHT, ROW_HEIGHT + 2];
  if (top < box.scrollTop) box.scrollTop = top;
  else if (top + ROW_HEIGHT + head > box.scrollTop + box.clientHeight) box.scrollTop = top + ROW_HEIGHT + head - box.clientHeight;
  const [left, right] = [edges[column]!, edges[column + 1]!];
  if (left < box.scrollLeft) box.scrollLeft = left;
  else if (right > box.scrollLeft + box.clientWidth) box.scrollLeft = Math.min(left, right - box.clientWidth);
}

/** As spreadsheets read it: what would break a line or a column stands in quotes. NULL is empty. */
export function asTsv(rows: GridProps["rows"]): string {
  const text = (cell: Cell | undefined) => {
    const plain = cell === null || cell === undefined ? "" : typeof cell === "string" ? cell : cell.cut;
    return /[\t\n\r"]/.test(plain) ? `"${plain.replaceAll('"', '""')}"` : plain;
  };
  return rows.map((row) => row.map(text).join("\t")).join("\n");
}
