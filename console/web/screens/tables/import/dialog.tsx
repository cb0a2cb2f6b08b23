import { useEffect, useRef, useState } from "preact/hooks";
import type { Problem } from "../../../api";
import { refresh } from "../../../data";
import type { Database } from "../../../parts/database";
import { Dialog } from "../../../parts/dialog";
import { Failure, sentence } from "../../../parts/failure";
import { Field, Select } from "../../../parts/field";
import { quoteName } from "../../../parts/quote";
import type { Relation, Structure } from "../catalog";
import type { Last } from "../last-change";
import { Bar, CsvForm, useCsv } from "./csv-form";
import { DatabaseImport } from "./database-import";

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
const STOPPED: Problem = { status: 0, code: "ABORTED", message: "the import was cancelled" };
const isSqlFile = (file?: File) => /\.(sql|dump|pgsql|backup|tar)(\.gz|\.zst)?$/i.test(file?.name ?? "");
const nameFrom = (file: File) => file.name.replace(/(\.(csv|tsv|txt|tab))?(\.gz)?$/i, "").toLowerCase().match(/[\p{L}\d]+/gu)?.join("_").replace(/^\d/, "_$&") ?? "";
const number = (value: number) => value.toLocaleString("en");
const rowsAdded = (rows: number, skipped: number) =>
  `${number(rows)} ${rows === 1 ? "row was" : "rows were"} added${skipped > 0 ? `, and ${number(skipped)} left out by a trigger of the table` : ""}`;

/** Brings a file into a table, or a dump into the database: all of it, or nothing. */
export function Import({ database, structure, relations = [], done, close }: ImportProps) {
  const [file, setFile] = useState<File>();
  const [into, setInto] = useState(NEW);
  const [name, setName] = useState("");
  const [progress, setProgress] = useState<{ part: number }>();
  const [problem, setProblem] = useState<Problem>();
  const [databaseFrom, setDatabaseFrom] = useState<"file" | "server">();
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
    if (isSql) return setDatabaseFrom("file");
    setProgress({ part: 0 });
    const { signal } = (working.current = new AbortController());
    const { schema, name: known } = table ?? { schema: "public", name: name.trim() };
    return importCsv({ schema, name: known }, signal);
  };
  const importCsv = async (target: Pick<Relation, "schema" | "name">, signal: AbortSignal) => {
    const request = { table: quoteName(target.schema, target.name), create: !table, settings: csv.settings };
    const { value, problem } = await csv.upload!.load(request, signal, ({ part }) => setProgress({ part }));
    working.current = undefined;
    setProgress(undefined);
    if (value) finish(target, { text: rowsAdded(value.rows, value.discarded), saved: value.saved });
    else setProblem(problem.code === "ABORTED" ? STOPPED : problem);
  };
  const finish: ImportProps["done"] = (table, last) => {
    refresh(JSON.stringify(["sql", database.project]).slice(0, -1));
    done(table, last);
  };
  const isTaken = !structure && !chosen && !isSql && relations.some((one) => one.schema === "public" && one.name === name.trim());
  const isReady = file !== undefined && !isTaken && (isSql ? !structure : csv.isReady);
  const wrong = csv.problem?.message ?? (isSql && structure ? "it is SQL, which is imported from the list of tables" : undefined);
  if (databaseFrom) {
    return <DatabaseImport database={database} file={databaseFrom === "file" ? file : undefined} applied={() => finish()} close={close} />;
  }
  return (
    <Dialog title={structure ? "Import CSV" : "Import"} close={close} isBusy={progress !== undefined}>
      <form class="import" onSubmit={submit}>
        <fieldset hidden={progress !== undefined}>
          <Field label="File" hint={structure ? "CSV, optionally compressed with gzip. An empty value is NULL, unless it has quotes." : "CSV for a table, or a dump (.sql, .dump or .tar); optionally compressed with gzip."} error={wrong && sentence(wrong)}>
            <input type="file" accept={`.csv,.tsv,.tab,.txt,.gz,text/csv${structure ? "" : ",.sql,.dump,.pgsql,.backup,.tar,.zst"}`} required onChange={(event) => choose(event.currentTarget.files?.[0])} />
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
          {isSql && !structure && <p class="muted">The dump is imported into a new branch, with its roles and privileges. You can then reset this branch to it.</p>}
        </fieldset>
        {progress && <Bar part={progress.part}>Importing</Bar>}
        {problem && <Failure what={problem === STOPPED ? "Cancelled: nothing was imported" : "Nothing was imported"} problem={problem} />}
        <footer ref={foot}>
          {!structure && !file && (
            <button type="button" class="button" onClick={() => setDatabaseFrom("server")}>
              From a running server
            </button>
          )}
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
