import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Answer } from "../api";
import type { ApplyReport, OnConflict } from "../types";
import { Dialog } from "./dialog";
import { Failure, sentence } from "./failure";
import { NotCompared } from "./row-diff";
import { countsText, type HistoryPlace, progressText, type Result, request, shortName, useResult } from "./row-history";
import { Segments } from "./segments";

const ACTIONS: { value: OnConflict; name: string }[] = [
  { value: "stop", name: "Change nothing" },
  { value: "keep", name: "Keep those rows" },
  { value: "overwrite", name: "Overwrite them" },
];

/** A committed transaction. A restore can reuse its ID, so the server also checks when and where it was seen. */
export interface Transaction {
  xid: number;
  known_at?: string;
  /** The position of its commit. */
  source_lsn?: string;
}

interface ApplyProps {
  place: HistoryPlace;
  /** The transaction to undo. Without it, the branch is merged into its parent. */
  transaction?: Transaction;
  title: string;
  done: (applied: Transaction, target: string) => void;
  close: () => void;
  children?: ComponentChildren;
}

/** Previews an undo or a merge on a copy, and applies it when the user confirms. */
export function ApplyDialog({ place, transaction, title, done, close, children }: ApplyProps) {
  const route = transaction ? "undo" : "merge";
  const [action, setAction] = useState<OnConflict>("stop");
  const [running, setRunning] = useState<string>();
  /** The result of an attempt that did not commit. */
  const [failed, setFailed] = useState<Answer<Result>>();
  const [attempt, setAttempt] = useState(0);
  const wanted = { ...transaction, on_conflict: action };
  const { step, answer: preview } = useResult(place, route, { ...wanted, dry_run: true }, attempt);
  const report = failed?.value?.apply ?? preview?.value?.apply;
  const problem = preview?.problem ?? failed?.problem;
  const apply = async () => {
    setRunning("starting");
    setFailed(undefined);
    const body = { ...wanted, dry_run: false, source_lsn: report?.source_lsn, conflict_count: report?.conflict_count };
    const answer = await request(place, route, body, setRunning);
    const applied = answer.value?.apply;
    setRunning(undefined);
    if (answer.problem?.code === "CONFLICTS_CHANGED") setAttempt(attempt + 1);
    if (!applied?.xid) return setFailed(answer);
    done({ xid: applied.xid, known_at: applied.applied_at }, applied.target);
    close();
  };
  const choose = (chosen: OnConflict) => {
    setFailed(undefined);
    setAction(chosen);
  };
  const canOverride = report?.conflicts.some((conflict) => conflict.can_override) || action !== "stop";
  return (
    <Dialog title={title} close={close} isBusy={!!running}>
      <div class="apply">
        {!preview && <p class="loading">{progressText(step)}</p>}
        {report && <Report report={report} />}
        {canOverride && !running && <Segments label="On conflict" options={ACTIONS} value={action} onChange={choose} />}
        {problem && <Failure what={`The ${route} did not complete`} problem={problem} />}
        {running && <p role="status">{progressText(running)}</p>}
        {children}
        <footer>
          <button type="button" class="button" disabled={!!running} onClick={close}>
            Cancel
          </button>
          <button
            type="button"
            class="button danger"
            disabled={report?.outcome !== "ready" || !!running}
            onClick={apply}
          >
            {transaction ? "Undo transaction" : "Merge rows"}
          </button>
        </footer>
      </div>
    </Dialog>
  );
}

function List({ title, items, count = items.length }: { title: string; items: string[]; count?: number }) {
  if (items.length === 0) return null;
  return (
    <details open={items.length <= 10}>
      <summary>
        {title} ({count.toLocaleString("en")})
      </summary>
      <ul>
        {items.map((item, at) => (
          <li key={at}>{item}</li>
        ))}
      </ul>
    </details>
  );
}

function Report({ report }: { report: ApplyReport }) {
  if (report.outcome === "no_changes") return <p>There are no row changes to apply.</p>;
  const conflicts = report.conflicts.map(({ table, key, message }) =>
    table ? `${shortName(table)}${key && ` (${key})`}: ${message}` : message,
  );
  return (
    <>
      <p>
        {report.outcome === "conflicts"
          ? "Conflicts prevent these changes to "
          : "One transaction makes these changes to "}
        <bdi>{report.target}</bdi>:
      </p>
      <List title="Objects to restore" items={report.restored} />
      <List title="Objects to drop" items={report.dropped} />
      <List title="Tables" items={report.tables.map((one) => `${shortName(one.table ?? "")}: ${countsText(one)}`)} />
      <List title="Conflicts" items={conflicts} count={report.conflict_count} />
      <List title="Rows that already have the change" items={report.already_equal} count={report.already_equal_count} />
      <List title="Tables on which other writes must wait" items={report.locked.map(shortName)} />
      {report.warnings.map((warning) => (
        <p key={warning}>{sentence(warning)}</p>
      ))}
      <NotCompared tables={report.not_compared} />
    </>
  );
}
