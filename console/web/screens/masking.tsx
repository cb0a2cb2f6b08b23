import { useState } from "preact/hooks";
import { type Problem, post, url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { bytes } from "../parts/amounts";
import { Empty } from "../parts/empty";
import { Failure, Loaded, sentence } from "../parts/failure";
import { marked } from "../parts/marked";
import { Search } from "../parts/search";
import { type Column, Table } from "../parts/table";
import { Ago, duration } from "../parts/time";
import { may } from "../permissions";
import type { Masking as Masked } from "../types";

const EVERY_S = 2;

interface Row {
  table: string;
  name: string;
  rule: string;
}

const COLUMNS: Column<Row>[] = [
  { name: "Table", width: "minmax(0, 3fr)", cell: (row) => <bdi class="cut">{row.table}</bdi> },
  { name: "Column", width: "minmax(0, 2fr)", cell: (row) => <bdi class="cut">{row.name}</bdi> },
  { name: "Rule", width: "110px", cell: (row) => (row.rule === "keep" ? <strong>keep</strong> : row.rule) },
];

export default function Masking({ project }: Params) {
  const path = url`/ogel/v1/projects/${project}/masking`;
  const got = useGet<{ masking?: Masked }>(path, EVERY_S);
  const [problem, setProblem] = useState<Problem>();
  const state = got.value?.masking?.refresh.state;
  const refresh = async () => {
    setProblem((await post(`${path}/refresh`, {})).problem);
    await got.reload();
  };
  return (
    <div class="stack">
      <div class="head">
        <h1>Masking</h1>
        {state && may("write") && (
          <button type="button" class="button primary" disabled={state === "running"} onClick={refresh}>
            Refresh now
          </button>
        )}
      </div>
      {problem && <Failure what="The refresh was not started" problem={problem} />}
      <Loaded got={got} what="The masking rules">
        {({ masking }) =>
          masking ? (
            <>
              <Summary masking={masking} />
              <Rules tables={masking.tables} />
            </>
          ) : (
            <Empty title="This project is not masked">
              To create a copy without personal data, start with <code>ogel mask init -p {project}</code>.
            </Empty>
          )
        }
      </Loaded>
    </div>
  );
}

function Summary({ masking: { source, data_as_of, every_s, refresh, project } }: { masking: Masked }) {
  const progress = refresh.details?.progress;
  const status = <code>ogel mask status {project}</code>;
  return (
    <div class="card stack">
      <p>
        {data_as_of ? (
          <>
            Copied from <bdi>{source?.project_name ?? "the source"}</bdi> <Ago at={data_as_of} />.
          </>
        ) : (
          "No data has been copied yet."
        )}{" "}
        {every_s ? `Refreshed every ${duration(every_s * 1000)}.` : "No refresh is scheduled."} A refresh discards
        changes to the default branch, so work on its children.
      </p>
      {refresh.state === "running" && (
        <p role="status">
          Refreshing{progress?.step ? `: ${progress.step}` : ""}
          {progress?.total_bytes ? `, ${bytes(progress.done_bytes ?? 0)} of ${bytes(progress.total_bytes)}` : ""}
        </p>
      )}
      {refresh.state === "failed" && (
        <p role="alert" class="does-not-start">
          <strong>The last refresh failed.</strong>{" "}
          {marked(sentence(progress?.error ?? "only a key for the source can read the cause"))}
        </p>
      )}
      {refresh.is_incomplete && <p>Some objects were left out; {status} lists them.</p>}
      {source?.stricter.length ? (
        <p>Rules became stricter, but branches, history and backups still have the earlier values. See {status}.</p>
      ) : null}
    </div>
  );
}

function Rules({ tables }: Pick<Masked, "tables">) {
  const [search, setSearch] = useState("");
  const hasDatabases = tables.some((table) => table.database !== tables[0]?.database);
  const rows = tables
    .flatMap(({ database, name, columns }) =>
      columns.map((column) => ({ table: hasDatabases ? `${database}/${name}` : name, ...column })),
    )
    .filter((row) => `${row.table}.${row.name} ${row.rule}`.toLowerCase().includes(search.toLowerCase()));
  return (
    <>
      <Search label="Search the rules" placeholder="Table, column or rule" value={search} onInput={setSearch} />
      <Table label="Rules" rows={rows} columns={COLUMNS} rowKey={(row) => JSON.stringify([row.table, row.name])} />
    </>
  );
}
