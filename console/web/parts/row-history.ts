// Requests for a diff, an undo or a merge, whose responses are streamed.
import { useEffect, useState } from "preact/hooks";
import { type Answer, INTERRUPTED, stream, unsure, url } from "../api";
import type { ApplyReport, DiffReport, HistoryLine, RowChange, TableChanges, TableColumns } from "../types";

export interface HistoryPlace {
  project: string;
  /** ID or name. */
  branch: string;
  database?: string;
  role?: string;
}

export interface Result {
  diff?: DiffReport;
  apply?: ApplyReport;
  tables: (TableColumns & { rows: RowChange[] })[];
}

type Route = "diff" | "undo" | "merge";

/** Aborting the signal cancels the request on the server too. Only a request that changes nothing has one. */
export async function request(
  { project, branch, database, role }: HistoryPlace,
  route: Route,
  body: object,
  progress: (step: string) => void,
  signal?: AbortSignal,
): Promise<Answer<Result>> {
  const path = url`/ogel/v1/projects/${project}/branches/${branch}/${route}`;
  const isSafe = signal !== undefined;
  const tables: Result["tables"] = [];
  for await (const line of stream<HistoryLine>(path, { ...body, scope: { database, role } }, { signal, isSafe })) {
    if ("problem" in line) return line;
    if ("error" in line) return { problem: { status: 0, ...line.error } };
    if ("progress" in line) progress(line.progress);
    else if ("table" in line) tables.push({ ...line.table, rows: [] });
    else if ("row" in line) tables.at(-1)?.rows.push(line.row);
    else return { value: { ...line, tables } };
  }
  return { problem: isSafe ? INTERRUPTED : unsure(INTERRUPTED) };
}

/** Runs a request that changes nothing, again whenever `body` or `attempt` changes. */
export function useResult(place: HistoryPlace, route: Route, body: object, attempt = 0) {
  const key = JSON.stringify([place, route, body, attempt]);
  const [answered, setAnswered] = useState<{ key: string; answer: Answer<Result> }>();
  const [step, setStep] = useState("starting");
  useEffect(() => {
    const abort = new AbortController();
    void request(place, route, body, setStep, abort.signal).then((answer) => {
      if (!abort.signal.aborted) setAnswered({ key, answer });
    });
    return () => abort.abort();
  }, [key]);
  return { step, answer: answered?.key === key ? answered.answer : undefined };
}

export const shortName = (table: string) => table.replace(/^public\./, "");

/** Such as "3 inserted, 1,200 updated". */
export function countsText(counts: Partial<Omit<TableChanges, "table">>): string {
  const kinds = (["inserted", "updated", "deleted"] as const).filter((kind) => counts[kind]);
  return kinds.map((kind) => `${counts[kind]?.toLocaleString("en")} ${kind}`).join(", ");
}

export const progressText = (step: string) => `${step.charAt(0).toUpperCase()}${step.slice(1)}…`;
