import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Answer, Problem } from "../../api";
import { WholeCell } from "../../parts/cell";
import type { Database } from "../../parts/database";
import { Failure, sentence } from "../../parts/failure";
import { type At, Grid } from "../../parts/grid";
import { Icon } from "../../parts/icon";
import { inPieces } from "../../parts/pieces";
import { quoteName } from "../../parts/quote";
import { toast } from "../../parts/toast";
import { may, mayWriteData, onlyIf } from "../../permissions";
import type { Cell } from "../../sql";
import { type Structure, checkVersion, versionOf } from "./catalog";
import { type Changes, noChanges, statementsFor } from "./changes";
import { EditCell } from "./edit-cell";
import { Filters } from "./filters";
import { Import } from "./import/dialog";
import { type Last, LastChange, keepLast, keyOfTable, lastChange } from "./last-change";
import { PAGE, type Page, type Row, START, type View, asRow, findingOf, pageQuery, readPage, slowReason, whereIs } from "./rows";
import { Save } from "./save";

const MOST_HELD = 10_000;
/** Beyond that a search without an index waits until somebody wants it. */
const MANY_ROWS = 100_000;

interface RowsProps {
  database: Database;
  structure: Structure;
  /** If the structure has changed, this component is replaced. */
  reloadStructure: () => Promise<void>;
}

interface State extends Page {
  view: View;
  changes: Changes;
  /** Rows without a key are found by their place, because somebody wants to change them. */
  isByPlace: boolean;
}

/** Changes that are not saved survive a look at another screen. */
const drafts = new Map<string, State & { version: string }>();
const count = ({ changed, deleted, added }: Changes) => new Set([...changed.keys(), ...deleted]).size + added.length;

addEventListener("beforeunload", (event) => {
  if ([...drafts.values()].some(({ changes }) => count(changes) > 0)) event.preventDefault();
});

/** Changes that were made for another structure would hit other columns or rows. */
function draftOf(key: string, { version }: Structure): State | undefined {
  const draft = drafts.get(key);
  if (!draft || draft.version === version) return draft;
  drafts.delete(key);
  toast("The table was altered or replaced, so your unsaved changes of it were discarded", "problem");
}

export function Rows({ database, structure, reloadStructure }: RowsProps) {
  const { relation, columns } = structure;
  const key = keyOfTable(database, relation);
  const [state, setState] = useState<State>(() => draftOf(key, structure) ?? { view: { filters: [] }, rows: [], changes: noChanges(), isByPlace: false });
  const latest = useRef(state);
  const [added, setAdded] = useState<At>();
  const [problem, setProblem] = useState<Problem>();
  const [isReading, setIsReading] = useState(false);
  const isCancelled = useRef(false);
  const [waiting, setWaiting] = useState<View>();
  const [opened, setOpened] = useState<At>();
  const [chosen, setChosen] = useState<[number, number]>();
  const [isSaving, setIsSaving] = useState(false);
  const [isImporting, setIsImporting] = useState(false);
  const [last, setShown] = useState(() => lastChange(key));
  const setLast = (last: Last) => (keepLast(key, last), setShown(last));
  const { view, rows, next, changes, isByPlace } = state;
  const changed = count(changes);

  const change = (values: Partial<State>) => {
    const now = (latest.current = { ...latest.current, ...values });
    setState(now);
    if (count(now.changes) > 0) drafts.set(key, { ...now, version: structure.version });
    else drafts.delete(key);
  };
  /** Reads on, or from the start; rows without a value in the sorted column are a part of their own. */
  const read = async (from: Page["next"], view: View, before: Row[], isByPlace: boolean, most = PAGE) => {
    setIsReading(true);
    isCancelled.current = false;
    setWaiting(undefined);
    const found = [...before];
    let cursor = from;
    let problem: Problem | undefined;
    do {
      const asked = pageQuery(structure, view, cursor!, isByPlace, most);
      const answer = await database.ask(`${asked.sql};\n${versionOf(relation)}`);
      problem = answer.problem ?? checkVersion(structure, answer.value);
      if (problem) break;
      const page = readPage(structure, view, asked, answer.value!.find((result) => result.columns.length > 0)!.rows, most);
      found.push(...page.rows);
      cursor = page.next;
    } while (cursor && found.length < before.length + most);
    if (problem && !isCancelled.current) await reloadStructure();
    setIsReading(false);
    setProblem(problem);
    if (!problem) change({ view, rows: found, next: cursor, changes: noChanges(), isByPlace });
    else if (from === START) change({ view });
  };
  const isLarge = (relation.rows ?? Infinity) > MANY_ROWS;
  const show = (view: View) => {
    if (changed > 0) return toast("Save or discard your changes first", "problem");
    if (slowReason(view, structure) && isLarge) setWaiting(view);
    else void read(START, view, [], isByPlace);
  };
  useEffect(() => {
    if (!drafts.has(key)) void read(START, view, [], isByPlace);
  }, []);

  const finding = findingOf(structure);
  const canChange = !isReading && (relation.kind === "r" || relation.kind === "p") && (finding === "key" || (finding === "place" && isByPlace));
  const cells = useMemo(() => {
    const own = rows.map((row) => {
      const values = changes.changed.get(row);
      return values ? row.cells.map((cell, at) => (values.has(columns[at]!.name) ? values.get(columns[at]!.name)! : cell)) : row.cells;
    });
    return [...own, ...changes.added.map((values) => columns.map(({ name }) => values.get(name)))];
  }, [rows, changes]);
  const mark = (at: number) => {
    const row = rows[at];
    if (!row) return "new";
    return changes.deleted.has(row) ? "deleted" : changes.changed.has(row) ? "changed" : undefined;
  };
  const take = ([row, column]: At, value: string | null) => {
    const { name } = columns[column]!;
    const own = rows[row];
    if (own) {
      const values = new Map(changes.changed.get(own)).set(name, value);
      // What is as it was is no change.
      if (own.cells[column] === value) values.delete(name);
      const all = new Map(changes.changed).set(own, values);
      if (values.size === 0) all.delete(own);
      change({ changes: { ...changes, changed: all } });
    } else {
      change({ changes: { ...changes, added: changes.added.map((values, at) => (at === row - rows.length ? new Map(values).set(name, value) : values)) } });
    }
  };
  const remove = () => {
    const [first, last] = chosen!;
    const deleted = new Set(changes.deleted);
    const own = rows.slice(first, last + 1);
    // Pressed again, it takes them back.
    const isBack = own.length > 0 && own.every((row) => deleted.has(row));
    for (const row of own) isBack ? deleted.delete(row) : deleted.add(row);
    change({ changes: { ...changes, deleted, added: changes.added.filter((_, at) => at + rows.length < first || at + rows.length > last) } });
  };
  const add = () => {
    setAdded([cells.length, 0]);
    change({ changes: { ...changes, added: [...changes.added, new Map()] } });
  };
  const discard = () => {
    change({ changes: noChanges() });
    void read(START, view, [], isByPlace, Math.max(PAGE, rows.length));
  };
  const load = async ([row, column]: At): Promise<Answer<string>> => {
    const query = `SELECT ${quoteName(columns[column]!.name)}::text FROM ${asRow(structure)} WHERE ${whereIs(structure, rows[row]!, false)}`;
    const { value, problem } = await database.ask(inPieces(query), Number.MAX_SAFE_INTEGER);
    if (problem) return { problem };
    const text = value[0]!.rows.map(([, piece]) => piece).join("");
    return text === "" ? { problem: { status: 0, code: "", message: "the row has been changed or deleted meanwhile: read the rows again" } } : { value: text };
  };
  const sort = (column: string) => {
    const { sort } = view;
    const next = sort?.column !== column ? { column, isDown: false } : sort.isDown ? undefined : { column, isDown: true };
    show({ ...view, sort: next });
  };
  const slow = slowReason(view, structure);
  const about = relation.rows === undefined ? "all its rows" : `all its ${relation.rows.toLocaleString("en")} rows`;
  const cell: Cell | undefined = opened && cells[opened[0]]?.[opened[1]];
  const column = opened && columns[opened[1]];

  return (
    <div class="rows">
      <Filters columns={columns} filters={view.filters} onChange={(filters) => show({ ...view, filters })} disabled={isReading} />
      {waiting && (
        <div class="rows-warning" role="alert">
          <p>
            {sentence(slowReason(waiting, structure)!)} PostgreSQL may have to read {about}.
          </p>
          <button class="button" onClick={() => read(START, waiting, [], isByPlace)}>
            Read them
          </button>
          <button class="button quiet" onClick={() => setWaiting(undefined)}>
            Leave it
          </button>
        </div>
      )}
      {!waiting && slow && (
        <p class="rows-warning" role="status">
          {sentence(slow)} PostgreSQL may have to read {about}.
        </p>
      )}
      {relation.kind === "r" && finding === "place" && (
        <div class="rows-note">
          <p class="muted">
            No primary key or unique NOT NULL index identifies the rows, so normal editing is disabled.
            {isByPlace && " Rows are identified by their ctid and contents."}
          </p>
          {!isByPlace && (
            <button class="button" onClick={() => read(START, view, [], true)} disabled={isReading}>
              Edit rows by ctid
            </button>
          )}
        </div>
      )}
      {finding === "none" && <p class="muted">The rows have no stable order: only the first {PAGE} are shown. Filter to see others.</p>}
      {problem && !isCancelled.current && <Failure what="The rows could not be read" problem={problem} retry={() => read(START, view, [], isByPlace)} />}
      {last && (
        <LastChange
          database={database}
          last={last}
          change={(last) => {
            setLast(last);
            void read(START, view, [], isByPlace);
          }}
        />
      )}
      <Grid
        label={`Rows of ${relation.name}`}
        columns={columns.map(({ name, type }) => ({
          name,
          type,
          sort: finding === "none" ? undefined : () => sort(name),
          sorted: view.sort?.column !== name ? undefined : view.sort.isDown ? "descending" : "ascending",
        }))}
        rows={cells}
        count={cells.length}
        open={setOpened}
        choose={(first, last) => setChosen([first, last])}
        mark={mark}
        target={added}
      />
      <footer class="row">
        <span class="muted" role="status">
          {isReading ? "Reading…" : problem && isCancelled.current ? "Cancelled" : rows.length === 0 && !problem ? "No rows" : `${rows.length.toLocaleString("en")} ${next ? "rows so far" : rows.length === 1 ? "row" : "rows"}`}
        </span>
        {isReading && (
          <button class="button" onClick={() => ((isCancelled.current = true), database.cancel())}>
            Cancel
          </button>
        )}
        {next && !isReading && changed === 0 && rows.length < MOST_HELD && (
          <button class="button" onClick={() => read(next, view, rows, isByPlace)}>
            More rows
          </button>
        )}
        {canChange && changed === 0 && <span class="muted small">Enter or a double click changes a value.</span>}
        {next && rows.length >= MOST_HELD && <span class="muted">More are not held here: filter or sort to see others.</span>}
        <span class="rows-actions">
          {canChange && (
            <>
              <button class="button" onClick={add}>
                <Icon name="plus" /> Add row
              </button>
              {changed === 0 && (
                <button class="button" onClick={() => setIsImporting(true)} {...onlyIf(may("write"))}>
                  Import CSV
                </button>
              )}
              <button class="button" disabled={!chosen} onClick={remove}>
                Delete {chosen && chosen[1] > chosen[0] ? `${chosen[1] - chosen[0] + 1} rows` : "row"}
              </button>
            </>
          )}
          {changed > 0 && (
            <>
              <button class="button" onClick={discard}>
                Discard
              </button>
              <button class="button primary" onClick={() => setIsSaving(true)} {...onlyIf(mayWriteData())}>
                Save {changed === 1 ? "1 change" : `${changed} changes`}
              </button>
            </>
          )}
        </span>
      </footer>
      {opened && column && (canChange && !column.isComputed ? (
        <EditCell column={column} cell={cell} load={() => load(opened)} take={(value) => take(opened, value)} close={() => setOpened(undefined)} />
      ) : (
        <WholeCell name={column.name} type={column.type} cell={cell ?? null} load={() => load(opened)} close={() => setOpened(undefined)} />
      ))}
      {isImporting && (
        <Import
          database={database}
          structure={structure}
          close={() => setIsImporting(false)}
          done={(_, last) => {
            setIsImporting(false);
            if (last) setLast(last);
            void read(START, view, [], isByPlace);
          }}
        />
      )}
      {isSaving && (
        <Save
          database={database}
          structure={structure}
          statements={statementsFor(structure, changes)}
          close={() => setIsSaving(false)}
          done={(saved) => {
            setIsSaving(false);
            setLast({ text: changed === 1 ? "1 row was saved" : `${changed} rows were saved`, saved });
            void read(START, view, [], isByPlace, Math.max(PAGE, rows.length));
          }}
        />
      )}
    </div>
  );
}
