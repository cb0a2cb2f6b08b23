import { useState } from "preact/hooks";
import type { Answer } from "../../api";
import { WholeCell } from "../../parts/cell";
import { Failure, sentence } from "../../parts/failure";
import { type At, Grid } from "../../parts/grid";
import { Icon } from "../../parts/icon";
import { joinPieces } from "../../parts/pieces";
import { duration, exactTime } from "../../parts/time";
import { toast } from "../../parts/toast";
import type { Notice, SqlError } from "../../sql";
import { aside } from "./aside";
import { isCut, isQuery, isWhole, save, wholeCell, wholeRows, writeRows } from "./export";
import { FileWriter, type Format } from "./file";
import { PlanTree } from "./plan-tree";
import { TakeBackRun } from "./take-back";
import { type Item, type Result, workOf } from "./work";

interface OutputProps {
  tab: string;
  project: string;
  /** Goes to where an error is. */
  locate?: () => void;
}

/** All that came of the last run, in its order. */
export function Output({ tab, project, locate }: OutputProps) {
  const { items, more, origin } = workOf(tab).value;
  const results = items.filter((item) => item.kind === "result");
  return (
    <section class="sql-output" aria-label="Results">
      {origin && items.length > 0 && (
        <p class="muted small">
          From the branch <bdi>{origin.branch}</bdi>, database <bdi>{origin.database}</bdi>, as <bdi>{origin.role}</bdi>
          {origin.at && `, as of ${exactTime(origin.at)}`}
        </p>
      )}
      {items.map((item, at) => (
        <One key={at} item={item} tab={tab} project={project} locate={locate} isAlone={results.length === 1} />
      ))}
      {results.length > 1 && <Together results={results} />}
      {more > 0 && <p class="muted">{more.toLocaleString("en")} more results and notices are not shown.</p>}
      <TakeBackRun tab={tab} project={project} />
    </section>
  );
}

function One({ item, locate, ...rest }: OutputProps & { item: Item; isAlone: boolean }) {
  if (item.kind === "plan") return <PlanTree {...item.plan} />;
  if (item.kind === "notice") return <NoticeLine {...item.notice} />;
  if (item.kind === "error") return <ErrorCard error={item.error} locate={locate} />;
  if (item.kind === "cancelled") return <p role="status">Cancelled after {duration(item.ms)}.</p>;
  if (item.kind === "problem") return <Failure what={item.what} problem={item.problem} />;
  return <ResultView result={item} {...rest} />;
}

function NoticeLine({ severity, message, detail, hint }: Notice) {
  return (
    <p class="sql-notice">
      <strong>{severity}</strong> {[message, detail, hint].filter(Boolean).join(". ")}
    </p>
  );
}

function ErrorCard({ error: { code, message, detail, hint, position, where }, locate }: { error: SqlError; locate?: () => void }) {
  return (
    <div class="failure" role="alert">
      <Icon name="alert" />
      <div>
        <strong>{sentence(message)}</strong>
        {detail && <p>{sentence(detail)}</p>}
        {hint && <p>{sentence(hint)}</p>}
        {where && <pre class="sql-where">{where}</pre>}
        <p class="muted small">SQLSTATE {code}</p>
        {position !== undefined && locate && (
          <button class="button" onClick={locate}>
            Go to error
          </button>
        )}
      </div>
    </div>
  );
}

const number = (value: number) => value.toLocaleString("en");

function ResultView({ result, tab, project, isAlone }: { result: Result; isAlone: boolean } & OutputProps) {
  const [opened, setOpened] = useState<At>();
  const { columns, rows, complete, sql, choice } = result;
  const isRunning = workOf(tab).value.running !== undefined;
  const canAsk = sql !== undefined && isQuery(sql);
  const load = async (at: At): Promise<Answer<string>> => {
    const cell = rows[at[0]]![at[1]]!;
    const changed = { status: 0, code: "", message: "the result has changed: run the statement again" };
    if (!canAsk) return { problem: { ...changed, message: "only a query can be asked again for all of it: select this value on its own" } };
    if (isRunning) return { problem: { ...changed, message: "something else runs in this tab: wait for its end, or cancel it" } };
    let text = "";
    const lines = aside(tab, { project, choice, sql: wholeCell(sql, columns, at) }, { isReadOnly: true, mostRows: Number.MAX_SAFE_INTEGER });
    const problem = await joinPieces(lines, (whole) => (text = whole));
    if (problem) return { problem };
    return isCut(cell) && text.startsWith(cell.cut) ? { value: text } : { problem: changed };
  };
  const opensCell = opened && rows[opened[0]]?.[opened[1]];
  return (
    <section class="sql-result">
      <header class="row">
        {!isAlone && sql && <code class="cut">{sql.slice(0, 200)}</code>}
        <span class="muted" role="status">
          {summary(result, isAlone)}
        </span>
        {columns.length > 0 && complete && <Download tab={tab} project={project} result={result} canAsk={canAsk} disabled={isRunning} />}
      </header>
      {columns.length > 0 && <Grid label="Result" columns={columns} rows={rows} count={rows.length} open={setOpened} />}
      {opened && opensCell !== undefined && (
        <WholeCell {...columns[opened[1]]!} cell={opensCell} load={() => load(opened)} close={() => setOpened(undefined)} />
      )}
    </section>
  );
}

/** PostgreSQL sends the answers to short statements together: how long each has taken, nobody can tell. */
function Together({ results }: { results: Result[] }) {
  const ms = results.reduce((sum, { complete }) => sum + (complete?.ms ?? 0), 0);
  return (
    <p class="muted">
      {number(results.length)} statements, {duration(ms)} together
    </p>
  );
}

function summary({ columns, rows, complete }: Result, isAlone: boolean): string {
  if (!complete) return `${number(rows.length)} ${rows.length === 1 ? "row" : "rows"} so far`;
  const time = isAlone ? `, ${duration(complete.ms)}` : "";
  if (columns.length === 0) return `${complete.tag || "Nothing to run"}${time}`;
  const count = `${number(complete.rows)} ${complete.rows === 1 ? "row" : "rows"}`;
  return complete.rows > rows.length ? `${count}, the first ${number(rows.length)} are shown${time}` : `${count}${time}`;
}

const FORMATS: [Format, string][] = [["spreadsheet", "Spreadsheet"], ["csv", "Raw CSV"], ["json", "JSON"]];

interface DownloadProps extends OutputProps {
  result: Result;
  canAsk: boolean;
  disabled: boolean;
}

function Download({ tab, project, result, canAsk, disabled }: DownloadProps) {
  const [isReading, setIsReading] = useState(false);
  const download = async (format: Format) => {
    const { columns, rows, sql, complete, choice } = result;
    const made = new FileWriter(format, columns);
    if (isWhole(result)) {
      for (const row of rows) made.add(row as string[]);
      return save(made);
    }
    if (!canAsk) return toast("It was not saved: only a query can be asked again for the rows and cells that are not held here", "problem");
    setIsReading(true);
    const problem = await writeRows(aside(tab, { project, choice, sql: wholeRows(sql!, columns) }, { isReadOnly: true, mostRows: Number.MAX_SAFE_INTEGER }), made);
    setIsReading(false);
    if (problem) return toast(`The file was not saved: ${problem.message}`, "problem");
    save(made);
    if (made.count !== complete!.rows) toast(`The query was run again for all its rows, and gave ${number(made.count)} now`);
  };
  const why = isWhole(result) ? undefined : "Runs the query again, read-only, for all rows and long cells";
  return (
    <span class="sql-download">
      {isReading && <span class="muted">Reading all rows…</span>}
      {FORMATS.map(([format, name]) => (
        <button key={format} class="button quiet" disabled={disabled} title={why} onClick={() => download(format)}>
          <Icon name="download" /> {name}
        </button>
      ))}
    </span>
  );
}
