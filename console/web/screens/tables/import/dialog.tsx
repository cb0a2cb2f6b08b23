import { useEffect, useRef, useState } from "preact/hooks";
import { type Problem, consequence } from "../../../api";
import { refresh } from "../../../data";
import type { Database } from "../../../parts/database";
import { Dialog } from "../../../parts/dialog";
import { Failure, sentence } from "../../../parts/failure";
import { Field, Select } from "../../../parts/field";
import { quoteName } from "../../../parts/quote";
import { toast } from "../../../parts/toast";
import type { Relation, Structure } from "../catalog";
import { type Last, LastChange } from "../last-change";
import { Bar, CsvForm, useCsv } from "./csv-form";
import type { LeftOut, Progress } from "./load";
import { loadSql } from "./load-sql";
import { STOPPED } from "./transaction";

interface ImportProps {
  database: Database;
  /** Of the one table that gets the rows. */
  structure?: Structure;
  /** Else: those that there are. */
  relations?: Relation[];
  /** Gets the table that has new rows, and what was done to it. */
  done: (table?: Pick<Relation, "schema" | "name">, last?: Last) => void;
  close: () => void;
}

const NEW = "";
const isSqlFile = (file?: File) => /\.(sql|dump|pgsql)(\.gz)?$/i.test(file?.name ?? "");
const nameFrom = (file: File) => file.name.replace(/(\.(csv|tsv|txt|tab))?(\.gz)?$/i, "").toLowerCase().match(/[\p{L}\d]+/gu)?.join("_").replace(/^\d/, "_$&") ?? "";
const number = (value: number) => value.toLocaleString("en");
const rowsAdded = (rows: number, skipped: number) =>
  `${number(rows)} ${rows === 1 ? "row was" : "rows were"} added${skipped > 0 ? `, and ${number(skipped)} left out by a trigger of the table` : ""}`;

/** Brings a file into a table, or a dump into the database: all of it, or nothing. */
export function Import({ database, structure, relations = [], done, close }: ImportProps) {
  const [file, setFile] = useState<File>();
  const [into, setInto] = useState(NEW);
  const [name, setName] = useState("");
  const [progress, setProgress] = useState<Progress>();
  const [problem, setProblem] = useState<Problem>();
  const [left, setLeft] = useState<LeftOut[]>([]);
  /** A dump may have dropped and replaced tables: what came of it stands here until it was read. */
  const [finished, setFinished] = useState<Last>();
  const working = useRef<AbortController>(undefined);
  const isSql = isSqlFile(file);
  const chosen = relations.find((one) => keyOf(one) === into);
  const table = structure?.relation ?? chosen;
  const csv = useCsv(database, isSql ? undefined : file, table && quoteName(table.schema, table.name));
  const foot = useRef<HTMLElement>(null);
  useEffect(() => () => working.current?.abort(), []);
  // A long form hides why it was not done.
  useEffect(() => void (problem && foot.current?.scrollIntoView({ block: "end" })), [problem]);

  const choose = (file?: File) => {
    setFile(file);
    setProblem(undefined);
    if (file) setName(nameFrom(file));
  };
  const submit = async (event: Event) => {
    event.preventDefault();
    setProblem(undefined);
    setLeft([]);
    setProgress({ part: 0, rows: 0 });
    const { signal } = (working.current = new AbortController());
    const loading = { project: database.project, wanted: database.wanted, signal, told: setProgress };
    const { schema, name: known } = table ?? { schema: "public", name: name.trim() };
    if (!isSql) return importCsv({ schema, name: known }, signal);
    const loaded = await loadSql(loading, file!);
    working.current = undefined;
    setProgress(undefined);
    setLeft(loaded.left ?? []);
    if (loaded.problem) {
      setProblem(loaded.problem);
      if (loaded.problem === STOPPED) toast("The import was cancelled, and nothing was added");
      return;
    }
    const { rows, skipped, statements, encoding, saved } = loaded;
    const added = rowsAdded(rows, skipped);
    const letters = encoding ? `. The file declares no encoding and was read as ${encoding}` : "";
    setFinished({ text: `${number(statements)} ${statements === 1 ? "statement was" : "statements were"} run, and ${added}${letters}`, saved });
  };
  const importCsv = async (target: Pick<Relation, "schema" | "name">, signal: AbortSignal) => {
    const request = { table: quoteName(target.schema, target.name), create: !table, settings: csv.settings };
    const { value, problem } = await csv.upload!.load(request, signal, ({ part }) => setProgress({ part, rows: 0 }));
    working.current = undefined;
    setProgress(undefined);
    if (value) finish(target, { text: rowsAdded(value.rows, value.discarded), saved: value.saved });
    else setProblem(problem.code === "ABORTED" ? STOPPED : problem);
  };
  const finish: ImportProps["done"] = (table, last) => {
    refresh(JSON.stringify(["sql", database.project]).slice(0, -1));
    done(table, last);
  };
  const leave = () => {
    working.current?.abort();
    if (finished) finish();
    else close();
  };
  const isTaken = !structure && !chosen && !isSql && relations.some((one) => one.schema === "public" && one.name === name.trim());
  const isReady = file !== undefined && !isTaken && (isSql ? !structure : csv.isReady);
  const wrong = csv.problem?.message ?? (isSql && structure ? "it is SQL, which is imported from the list of tables" : undefined);
  if (finished) {
    return (
      <Dialog title="Imported" close={leave}>
        <div>
          <LastChange database={database} last={finished} change={setFinished} />
          <Left all={left} />
          <footer>
            <button type="button" class="button primary" autofocus onClick={leave}>
              Close
            </button>
          </footer>
        </div>
      </Dialog>
    );
  }
  return (
    <Dialog title={structure ? "Import CSV" : "Import"} close={leave}>
      <form class="import" onSubmit={submit}>
        <fieldset hidden={progress !== undefined}>
          <Field label="File" hint={structure ? "CSV, optionally compressed with gzip. An empty value is NULL, unless it has quotes." : "CSV for a table, or a dump as SQL; optionally compressed with gzip."} error={wrong && sentence(wrong)}>
            <input type="file" accept={`.csv,.tsv,.tab,.txt,.gz,text/csv${structure ? "" : ",.sql,.dump,.pgsql"}`} required onChange={(event) => choose(event.currentTarget.files?.[0])} />
          </Field>
          {file && !isSql && !structure && (
            <Select
              label="Into"
              value={into}
              options={[{ value: NEW, name: "A new table" }, ...relations.filter(({ kind }) => kind === "r" || kind === "p").map((one) => ({ value: keyOf(one), name: titleOf(one) }))]}
              onChange={setInto}
            />
          )}
          {file && !isSql && !structure && !chosen && (
            <Field label="Name of the table" error={isTaken ? "There is one of this name: choose it above to add the rows to it, or take another name." : undefined}>
              <input value={name} onInput={(event) => setName(event.currentTarget.value)} autocomplete="off" spellcheck={false} required />
            </Field>
          )}
          {file && !isSql && <CsvForm csv={csv} />}
          {isSql && !structure && <p class="muted">It is run as one transaction, which you can revert. It may drop and replace tables. Ownership and grants for unknown roles are skipped, and listed at the end.</p>}
        </fieldset>
        {progress && <Bar part={progress.part}>{progress.rows > 0 ? `${number(progress.rows)} rows` : "Importing"}</Bar>}
        {problem && <Failure what={problem === STOPPED ? "Cancelled: nothing was imported" : consequence(problem, "Nothing was imported")} problem={problem} />}
        {problem && <Left all={left} />}
        <footer ref={foot}>
          <button type="button" class="button" onClick={() => (progress ? working.current?.abort() : close())}>
            Cancel
          </button>
          <button class="button primary" disabled={!isReady || progress !== undefined}>
            {progress ? "Importing…" : "Import"}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}

const keyOf = ({ schema, name }: Pick<Relation, "schema" | "name">) => JSON.stringify([schema, name]);
const titleOf = ({ schema, name }: Relation) => (schema === "public" ? name : `${schema}.${name}`);

const MOST_SHOWN = 100;

/** What a dump has of the server that it comes from. */
function Left({ all }: { all: LeftOut[] }) {
  if (all.length === 0) return null;
  return (
    <div>
      <p>{all.length === 1 ? "1 statement was left out" : `${number(all.length)} statements were left out`}, concerning ownership, grants or settings:</p>
      <div class="import-left" tabIndex={0} role="region" aria-label="Left out">
        <ul>
          {all.slice(0, MOST_SHOWN).map(({ line, why }) => (
            <li key={line}>
              Line {line}: {why}
            </li>
          ))}
          {all.length > MOST_SHOWN && <li>and {number(all.length - MOST_SHOWN)} more</li>}
        </ul>
      </div>
    </div>
  );
}
