import { useState } from "preact/hooks";
import { url } from "../../api";
import { useGet } from "../../data";
import { ApplyDialog } from "../../parts/apply-dialog";
import { ChooseDatabase } from "../../parts/choose-database";
import { Dialog } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { RowActions } from "../../parts/row-actions";
import { RowDiff } from "../../parts/row-diff";
import { countsText, shortName } from "../../parts/row-history";
import { Segments } from "../../parts/segments";
import { type Column, Table } from "../../parts/table";
import { Clock, exactTime } from "../../parts/time";
import { may, onlyIf } from "../../permissions";
import type { CommittedTransaction, TransactionPage } from "../../types";

const PAGE_SIZE = 10;
/** On a busy database, an accident is not among the latest small transactions. */
const SIZES = [
  { name: "All", value: 0 },
  { name: "100 rows or more", value: 100 },
];

function changesText({ tables, changes_schema }: CommittedTransaction): string {
  const texts = tables.map((one) => {
    const changes = [one.event, countsText(one)].filter(Boolean).join(", ");
    return `${shortName(`${one.schema}.${one.table}`)}: ${changes}`;
  });
  return (changes_schema ? ["Schema change", ...texts] : texts).join("; ");
}

/** Lists the committed transactions of a branch, and undoes one. The list wakes no compute. */
export function Transactions({ project, branch }: { project: string; branch: string }) {
  const [database, setDatabase] = useState<string>();
  const [minRows, setMinRows] = useState(0);
  const [until, setUntil] = useState<string>();
  const [opened, setOpened] = useState<CommittedTransaction & { isUndo: boolean }>();
  const [undone, setUndone] = useState<string>();
  const path =
    url`/ogel/v1/projects/${project}/branches/${branch}/transactions?limit=${PAGE_SIZE}&min_rows=${minRows}` +
    (database ? url`&database=${database}` : "") +
    (until ? url`&until=${until}` : "");
  const got = useGet<TransactionPage>(path);
  const fromNewest = <T,>(set: (value: T) => void, value: T) => {
    setUntil(undefined);
    set(value);
  };
  const action = (one: CommittedTransaction, name: string) => (
    <button
      type="button"
      {...onlyIf(name !== "Undo" || may("write"))}
      class="button small"
      aria-label={`${name} transaction ${one.xid}`}
      onClick={() => setOpened({ ...one, isUndo: name === "Undo" })}
    >
      {name}
    </button>
  );
  const columns: Column<CommittedTransaction>[] = [
    { name: "ID", width: "100px", isWide: true, cell: ({ xid }) => xid },
    { name: "Committed", width: "260px", isWide: true, cell: ({ committed_at }) => exactTime(committed_at) },
    {
      name: "Changes",
      cell: (one) => (
        <>
          <bdi title={changesText(one)}>{changesText(one)}</bdi>
          <span class="narrow small muted">
            <Clock at={one.committed_at} />
          </span>
        </>
      ),
    },
    {
      name: "Actions",
      width: "150px",
      cell: (one) => (
        <RowActions>
          {action(one, "Show")}
          {action(one, "Undo")}
        </RowActions>
      ),
    },
  ];
  const place = { project, branch, database };
  const close = () => setOpened(undefined);
  return (
    <section class="stack" aria-label="Undo a transaction">
      <div class="head">
        <h2>Committed transactions</h2>
        <div class="row">
          <ChooseDatabase project={project} place={place} onChange={(to) => fromNewest(setDatabase, to.database)} />
          <Segments label="Size" options={SIZES} value={minRows} onChange={(rows) => fromNewest(setMinRows, rows)} />
        </div>
      </div>
      {undone && <p role="status">{undone}</p>}
      <Loaded got={got} what="The transactions">
        {({ transactions, next, is_incomplete }) => (
          <>
            {transactions.length === 0 ? (
              <p class="muted">No {next ? "recent " : ""}transaction matches.</p>
            ) : (
              <Table label="Transactions" rows={transactions} columns={columns} rowKey={({ lsn }) => lsn} />
            )}
            {is_incomplete && <p class="muted">Some WAL is no longer retained, so transactions may be missing.</p>}
            <div class="row">
              <button type="button" class="button" onClick={() => (until ? setUntil(undefined) : void got.reload())}>
                Newest
              </button>
              <button type="button" class="button" disabled={!next} onClick={() => setUntil(next)}>
                Older
              </button>
            </div>
          </>
        )}
      </Loaded>
      {opened?.isUndo === false && (
        <Dialog title={`Transaction ${opened.xid}`} close={close}>
          <div>
            <RowDiff place={place} xid={opened.xid} />
          </div>
        </Dialog>
      )}
      {opened?.isUndo && (
        <ApplyDialog
          place={place}
          transaction={{ xid: opened.xid, known_at: opened.committed_at, source_lsn: opened.lsn }}
          title={`Undo transaction ${opened.xid}?`}
          done={({ xid }) => {
            setUndone(`Transaction ${opened.xid} was undone by transaction ${xid}.`);
            void got.reload();
          }}
          close={close}
        />
      )}
    </section>
  );
}
