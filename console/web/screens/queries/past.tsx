import { useActivity, WAIT_NAMES } from "../../parts/activity";
import { Empty } from "../../parts/empty";
import { Loaded } from "../../parts/failure";
import { PastStatement, STATEMENT_COLUMN, statementHref } from "../../parts/past-statement";
import { type Column, Table } from "../../parts/table";
import { duration } from "../../parts/time";
import type { ActivityReport } from "../../types";

type Calls = ActivityReport["calls"][number];
type Sampled = ActivityReport["statements"][number];

const number = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const figure = { width: "84px", isNumber: true, isWide: true };

const COMPLETED: Column<Calls>[] = [
  STATEMENT_COLUMN,
  { name: "Database", width: "110px", isWide: true, cell: (one) => <bdi>{one.database}</bdi> },
  { name: "Role", width: "110px", isWide: true, cell: (one) => <bdi>{one.role}</bdi> },
  { name: "Total", width: "104px", isNumber: true, cell: (one) => duration(one.total_ms) },
  { name: "Calls", ...figure, cell: (one) => number.format(one.calls) },
  { name: "Mean", ...figure, cell: (one) => duration(one.total_ms / one.calls) },
  { name: "Rows", ...figure, cell: (one) => number.format(one.rows) },
  { name: "Pages", ...figure, cell: (one) => number.format(one.pages) },
];

const SAMPLED: Column<Sampled>[] = [
  STATEMENT_COLUMN,
  { name: "Database", width: "110px", isWide: true, cell: (one) => <bdi>{one.database}</bdi> },
  { name: "Main wait", width: "110px", cell: (one) => WAIT_NAMES[one.class] },
  { name: "Time", width: "104px", isNumber: true, cell: (one) => duration(one.seconds * 1000) },
];

export function SampledStatements({ rows }: { rows: Sampled[] }) {
  const key = (one: Sampled) => JSON.stringify([one.statement, one.database]);
  return (
    <Table label="Sampled statements" rows={rows} columns={SAMPLED} rowKey={key} href={statementHref} rowHeight={40} />
  );
}

/** The statements of all databases in the last minutes, from the activity history. */
export function PastQueries({ project, branch, minutes }: { project: string; branch: string; minutes: number }) {
  const got = useActivity(project, branch, minutes);
  const key = (one: Calls) => JSON.stringify([one.statement, one.database, one.role]);
  return (
    <Loaded got={got} what="The activity history">
      {({ calls, statements }) => (
        <>
          {calls.length > 0 && (
            <section class="counts">
              <h2>Completed statements</h2>
              <Table
                label="Completed statements"
                rows={calls}
                columns={COMPLETED}
                rowKey={key}
                href={statementHref}
                rowHeight={40}
              />
            </section>
          )}
          {statements.length > 0 && (
            <section class="counts">
              <h2>Sampled statements</h2>
              <p class="muted">Includes statements that failed or are still running.</p>
              <SampledStatements rows={statements} />
            </section>
          )}
          {calls.length + statements.length === 0 && <Empty title="No statements in this period" />}
          <PastStatement project={project} branch={branch} rows={[...calls, ...statements]} />
        </>
      )}
    </Loaded>
  );
}
