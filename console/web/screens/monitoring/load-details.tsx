import { useState } from "preact/hooks";
import { type Period, WAIT_NAMES } from "../../parts/activity";
import { marked } from "../../parts/marked";
import { Segments } from "../../parts/segments";
import { type Column, Table } from "../../parts/table";
import { clockTime, duration } from "../../parts/time";
import type { ActivityReport } from "../../types";
import { SampledStatements } from "../queries/past";

type Finding = ActivityReport["findings"][number];

const LISTS = ["Statements", "Waits", "Blockers", "Roles", "Applications"] as const;
type List = (typeof LISTS)[number];

const TIME: Column<{ seconds: number }> = {
  name: "Time",
  width: "104px",
  isNumber: true,
  cell: ({ seconds }) => duration(seconds * 1000),
};
const named = (name: string) => (name ? <bdi>{name}</bdi> : <span class="muted">none</span>);

/** The findings of a period, and its load by statement, wait, blocker, role and application. */
export function LoadDetails({ report, select }: { report: ActivityReport; select: (period: Period) => void }) {
  const [list, setList] = useState<List>("Statements");
  const { findings, storage, unattributed_s } = report;
  const isSampled = report.sampled_s.some((seconds) => seconds > 0);
  return (
    <>
      {findings.length > 0 ? (
        <ol class="load-findings" aria-label="Findings">
          {findings.map((finding, position) => (
            <OneFinding key={position} finding={finding} select={select} />
          ))}
        </ol>
      ) : (
        <p class="muted">{isSampled ? "No finding in this period." : "This period has no samples."}</p>
      )}
      {report.waits.length > 0 && (
        <>
          <div class="choices">
            <Segments
              label="Load by"
              options={LISTS.map((name) => ({ value: name, name }))}
              value={list}
              onChange={setList}
            />
          </div>
          <div class="load-list">
            <Shares report={report} list={list} />
          </div>
        </>
      )}
      {unattributed_s > 0 && (
        <p class="muted">{duration(unattributed_s * 1000)} of small groups are listed only by wait.</p>
      )}
      {storage.pageserver_requests > 0 && (
        <p class="muted">
          Pages read: {storage.file_cache_hits.toLocaleString("en")} from the file cache, and{" "}
          {storage.pageserver_pages.toLocaleString("en")} from the pageserver at{" "}
          {duration(storage.pageserver_us / storage.pageserver_requests / 1000)} per request.
        </p>
      )}
    </>
  );
}

function OneFinding({ finding, select }: { finding: Finding; select: (period: Period) => void }) {
  const { from, to, statement, blocker } = finding;
  return (
    <li data-cause={finding.cause}>
      <p>
        <span class="load-key" data-wait={finding.class} /> <strong>{WAIT_NAMES[finding.class]}:</strong>{" "}
        <bdi>{finding.summary}</bdi>
      </p>
      {statement && <code>{statement.text}</code>}
      {blocker?.session.statement.text && (
        <p>
          The holder ran <code>{blocker.session.statement.text}</code>
        </p>
      )}
      <p class="muted">{marked(finding.remedy)}</p>
      <button type="button" class="button quiet" onClick={() => select({ from: Date.parse(from), to: Date.parse(to) })}>
        {clockTime(from)} to {clockTime(to)}: {duration(finding.seconds * 1000)} in all sessions
      </button>
    </li>
  );
}

function Shares({ report, list }: { report: ActivityReport; list: List }) {
  const table = <Row extends { seconds: number }>(rows: Row[], columns: Column<Row>[]) =>
    rows.length > 0 ? (
      <Table
        label={list}
        rows={rows}
        columns={[...columns, TIME]}
        rowKey={(row) => JSON.stringify(row)}
        rowHeight={40}
      />
    ) : (
      <p class="muted">No {list.toLowerCase()} in this period.</p>
    );
  switch (list) {
    case "Statements":
      return report.statements.length > 0 ? <SampledStatements rows={report.statements} /> : table([], []);
    case "Waits":
      return table(report.waits, [
        { name: "Wait", cell: (one) => WAIT_NAMES[one.class] },
        { name: "Event", cell: (one) => one.event },
      ]);
    case "Blockers":
      return table(report.blockers, [
        { name: "Process", width: "80px", cell: ({ blocker }) => blocker.pid },
        { name: "State", width: "150px", isWide: true, cell: ({ blocker }) => blocker.state },
        { name: "Role", width: "110px", isWide: true, cell: ({ blocker }) => named(blocker.session.role) },
        {
          name: "Application",
          width: "130px",
          isWide: true,
          cell: ({ blocker }) => named(blocker.session.application),
        },
        { name: "Last statement", cell: ({ blocker }) => <code>{blocker.session.statement.text}</code> },
      ]);
    case "Roles":
      return table(report.roles, [{ name: "Role", cell: (one) => named(one.name) }]);
    case "Applications":
      return table(report.applications, [{ name: "Application", cell: (one) => named(one.name) }]);
  }
}
