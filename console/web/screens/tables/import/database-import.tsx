// Imports a dump or a running server into a new branch. The cluster does the work, as it does for `ogel import`.
import { useEffect, useState } from "preact/hooks";
import { type Answer, type Problem, post, put, url } from "../../../api";
import { refresh, useGet } from "../../../data";
import type { Database } from "../../../parts/database";
import { Dialog } from "../../../parts/dialog";
import { Failure } from "../../../parts/failure";
import { Field } from "../../../parts/field";
import type { Import, Imports } from "../../../types";
import { ImportReport, isFinal } from "./import-report";

const IMPORTS = "/ogel/v1/imports";
const PART_BYTES = 4 << 20;
const SLOW = { limitMs: 600_000 };
const POLL_S = 0.5;

interface Props {
  database: Database;
  /** Without a file, the dialog shows the project's open import, or asks for a server. */
  file?: File;
  /** Called after the imported state has replaced that of the branch. */
  applied: () => void;
  close: () => void;
}

const act = (id: string, action: string, body: unknown = {}) =>
  post<Import>(url`/ogel/v1/imports/${id}/${action}`, body, SLOW);

/** The connection string with which the source subscribes to the target. */
const findTarget = ({ project, branch_id, progress }: Import) =>
  post<{ connection_string: string }>(
    url`/ogel/v1/projects/${project}/branches/${branch_id}/reach`,
    { database: progress.databases?.[0], pooled: true },
    SLOW,
  );

/** Aborts the import unless the whole file arrives. */
async function upload(id: string, file: File, signal: AbortSignal): Promise<Problem | undefined> {
  let problem: Problem | undefined;
  for (let offset = 0; offset < file.size && !problem; offset += PART_BYTES) {
    const slice = file.slice(offset, offset + PART_BYTES);
    const part = await slice.arrayBuffer().catch(() => undefined);
    problem = part
      ? (await put(url`/ogel/v1/imports/${id}/file?offset=${offset}`, part, { ...SLOW, signal })).problem
      : { status: 0, code: "", message: "the browser can no longer read the file: choose it again" };
  }
  problem ??= (await post(url`/ogel/v1/imports/${id}/start`, { size_bytes: file.size }, { signal })).problem;
  if (problem) await act(id, "abort");
  return problem;
}

export function DatabaseImport({ database: { project, wanted }, file, applied, close }: Props) {
  const [id, setId] = useState<string>();
  const [isBusy, setIsBusy] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const [hasWayBack, setHasWayBack] = useState(false);
  const all = useGet<Imports>(file ? undefined : IMPORTS);
  const shown = useGet<Import>(id && url`/ogel/v1/imports/${id}`, POLL_S);
  const open = all.value?.imports.find((one) => one.project === project && !isFinal(one));
  useEffect(() => setId((id) => id ?? open?.id), [open?.id]);

  const run = async <T,>(request: Promise<Answer<T>>) => {
    setIsBusy(true);
    const answer = await request;
    await shown.reload();
    setIsBusy(false);
    setProblem(answer.problem);
    refresh(url`/api/v2/projects/${project}`);
    return answer;
  };
  const create = async (more: object) => {
    const { value } = await run(post<Import>(IMPORTS, { project, parent: wanted.branch, ...more }, SLOW));
    setId(value?.id);
    return value;
  };
  useEffect(() => {
    if (!file) return;
    const closing = new AbortController();
    void create({ options: { database: wanted.database } }).then(async (created) => {
      if (created) setProblem(await upload(created.id, file, closing.signal));
    });
    return () => closing.abort();
  }, []);
  useEffect(() => () => refresh(IMPORTS), []);
  const apply = async ({ parent, branch_id }: Import) => {
    const path = url`/ogel/v1/projects/${project}/branches/${parent!}/reset`;
    if (!(await run(post(path, { from: branch_id, keep: true }, SLOW))).problem) applied();
  };

  const failure = problem && <Failure what="The request failed" problem={problem} />;
  if (!file && !id) {
    return (
      <Dialog title="Import from a server" close={close} isBusy={isBusy}>
        <ServerForm isBusy={isBusy} create={create} close={close}>
          {failure}
        </ServerForm>
      </Dialog>
    );
  }
  const current = shown.value;
  const state = current?.progress.state;
  const button = (label: string, action: () => unknown, kind = "") => (
    <button type="button" class={`button ${kind}`} disabled={isBusy} onClick={action}>
      {label}
    </button>
  );
  const cutOver = (source_stopped: boolean) => async () => {
    const target = hasWayBack ? await run(findTarget(current!)) : undefined;
    if (target?.problem) return;
    await run(act(id!, "cutover", { source_stopped, way_back: target?.value?.connection_string }));
  };
  return (
    <Dialog title="Import" close={close} isBusy={isBusy}>
      <div class="import stack">
        {current && <ImportReport shown={current} fileBytes={file?.size} />}
        {!current && !problem && <p class="loading">Creating a branch…</p>}
        {state === "ready" && (
          <label class="row">
            <input
              type="checkbox"
              checked={hasWayBack}
              onChange={(event) => setHasWayBack(event.currentTarget.checked)}
            />
            After the cutover, replicate changes to the branch {current?.branch} back to the source
          </label>
        )}
        {shown.problem && <Failure what="The progress could not be loaded" problem={shown.problem} />}
        {failure}
        <footer>
          {button("Close", close)}
          {current &&
            !isFinal(current) &&
            state !== "verifying" &&
            state !== "aborting" &&
            button("Abort import", () => run(act(id!, "abort")))}
          {state === "interrupted" && button("Retry now", () => run(act(id!, "resume")))}
          {state === "checked" && button("Back", () => setId(undefined))}
          {state === "ready" && button("Cut over, writers are stopped", cutOver(true))}
          {state === "ready" && button("Make the source read-only and cut over", cutOver(false), "primary")}
          {state === "completed" &&
            current?.parent &&
            button(`Reset ${current.parent} to this branch`, () => apply(current), "primary")}
        </footer>
      </div>
    </Dialog>
  );
}

interface ServerFormProps {
  isBusy: boolean;
  create: (request: object) => unknown;
  close: () => void;
  children: preact.ComponentChildren;
}

function ServerForm({ isBusy, create, close, children }: ServerFormProps) {
  const [source, setSource] = useState("");
  const start = (check_only: boolean) => create({ source: source.trim(), options: { check_only } });
  const submit = (event: Event) => {
    event.preventDefault();
    start(false);
  };
  return (
    <form onSubmit={submit}>
      <Field
        label="Connection string"
        hint="postgres://USER:PASSWORD@HOST:PORT/DATABASE. The database is copied into a new branch, and replicated until you cut over."
      >
        <input
          type="password"
          value={source}
          onInput={(event) => setSource(event.currentTarget.value)}
          autocomplete="off"
          required
        />
      </Field>
      {children}
      <footer>
        <button type="button" class="button" disabled={isBusy} onClick={close}>
          Cancel
        </button>
        <button type="button" class="button" disabled={isBusy || source === ""} onClick={() => start(true)}>
          Check only
        </button>
        <button type="submit" class="button primary" disabled={isBusy}>
          Import
        </button>
      </footer>
    </form>
  );
}
