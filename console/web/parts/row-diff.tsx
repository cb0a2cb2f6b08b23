import type { RowChange, TableColumns } from "../types";
import { Failure } from "./failure";
import { countsText, type HistoryPlace, progressText, shortName, useResult } from "./row-history";

const MAX_ROWS = 50;
const MAX_CHARS = 200;

function show(value: string | null | undefined): string {
  if (value === null || value === undefined) return "NULL";
  return JSON.stringify(value.length > MAX_CHARS ? `${value.slice(0, MAX_CHARS)}…` : value);
}

/** An updated row shows only its key and the columns that differ. */
function rowLine({ columns, key }: TableColumns, { old, new: now }: RowChange): { sign: string; text: string } {
  const cells = columns.flatMap((name, at) => {
    if (!old || !now) return `${name}: ${show((old ?? now)?.[at])}`;
    if (old[at] !== now[at]) return `${name}: ${show(old[at])} → ${show(now[at])}`;
    return key.includes(name) ? `${name}: ${show(old[at])}` : [];
  });
  if (old && now) return { sign: "~", text: cells.join(", ") };
  return { sign: old ? "-" : "+", text: cells.join(", ") };
}

export function NotCompared({ tables }: { tables: string[] }) {
  if (tables.length === 0) return null;
  return <p class="muted">Not compared (unlogged, foreign or materialized): {tables.map(shortName).join(", ")}</p>;
}

/** The rows that a transaction changed, or without `xid` those that a merge of the branch would bring. */
export function RowDiff({ place, xid }: { place: HistoryPlace; xid?: number }) {
  const { step, answer } = useResult(place, "diff", { xid, rows: true, max_rows: MAX_ROWS });
  if (!answer) return <p class="loading">{progressText(step)}</p>;
  if (answer.problem) return <Failure what="The rows could not be compared" problem={answer.problem} />;
  const { diff, tables } = answer.value;
  return (
    <div class="row-diff">
      {tables.length === 0 && <p>No rows differ.</p>}
      {tables.map((table) => (
        <details key={table.table} open>
          <summary>
            <strong>
              <bdi>{shortName(table.table)}</bdi>
            </strong>{" "}
            {countsText(diff?.tables.find((one) => one.table === table.table) ?? {})}
            {table.rows.length === MAX_ROWS && ` (the first ${MAX_ROWS} are shown)`}
          </summary>
          <pre>
            {table.rows.map((row, at) => {
              const { sign, text } = rowLine(table, row);
              return <span key={at} data-sign={sign}>{`${sign} ${text}\n`}</span>;
            })}
          </pre>
        </details>
      ))}
      {xid !== undefined && diff?.schema && <p>The transaction also changed the schema.</p>}
      <NotCompared tables={diff?.not_compared ?? []} />
    </div>
  );
}
