// A CSV file in an SQL session of the control plane, which inspects and loads it as it does for `ogel import`.
import { type Answer, type Problem, put, SAFE, stream, url } from "../../../api";
import { type Database, gather, leave, openSession, runThere, type Saved, unheard } from "../../../parts/database";
import { ASK_MARK, readMark } from "../../../parts/mark";
import type { CsvEvent, CsvLoaded, CsvReport, CsvRequest, SqlSession } from "../../../types";

const PART_BYTES = 4 << 20;
const PART_TIMEOUT_MS = 600_000;

export interface CsvProgress {
  step: string;
  /** From 0 to 1. */
  part: number;
}

type Result = { report: CsvReport } | { loaded: CsvLoaded };

const failure = (message: string, code = ""): { problem: Problem } => ({ problem: { status: 0, code, message } });
const confirmLeaving = (event: Event) => event.preventDefault();

export class CsvUpload {
  /** Resolves when the whole file is uploaded. */
  #uploaded?: Promise<Answer<SqlSession>>;
  #closing = new AbortController();
  #onProgress: (progress: CsvProgress) => void = () => {};

  constructor(
    readonly database: Database,
    readonly file: Blob,
  ) {}

  /** Ends the session, which deletes the file and rolls back an uncommitted load. A later request uploads again. */
  close(): void {
    this.#closing.abort();
    this.#closing = new AbortController();
    this.#uploaded = undefined;
  }

  async inspect(
    request: CsvRequest,
    signal: AbortSignal,
    onProgress: (progress: CsvProgress) => void,
  ): Promise<Answer<CsvReport>> {
    const { value, problem } = await this.#request(request, signal, onProgress);
    if (problem) return { problem };
    return "report" in value ? { value: value.report } : failure("the control plane returned no report");
  }

  /** Adds all rows and commits, or adds none. */
  async load(
    request: CsvRequest,
    signal: AbortSignal,
    onProgress: (progress: CsvProgress) => void,
  ): Promise<Answer<CsvLoaded & { saved: Saved }>> {
    addEventListener("beforeunload", confirmLeaving);
    try {
      const { value, problem } = await this.#request({ ...request, load: true }, signal, onProgress);
      // After any failure but the server's own, the transaction may still be open.
      if (signal.aborted || (problem && problem.code !== "FAILED")) this.close();
      if (signal.aborted) return failure("the import was cancelled", "ABORTED");
      if (problem) return { problem };
      if ("report" in value) return failure("the table was altered during the import: choose the file again");
      const committed = await this.#commit(value.session);
      return committed.problem ? committed : { value: { ...value.loaded, saved: committed.value } };
    } finally {
      removeEventListener("beforeunload", confirmLeaving);
    }
  }

  async #commit({ session, branch }: SqlSession): Promise<Answer<Saved>> {
    const { value, problem } = await gather(runThere(session, `${ASK_MARK}; COMMIT`, 1));
    this.close();
    if (!problem) return { value: { branch, mark: readMark(value.at(-2)?.rows[0] ?? []) } };
    return { problem: unheard(problem) ?? problem };
  }

  async #request(
    request: CsvRequest,
    signal: AbortSignal,
    onProgress: (progress: CsvProgress) => void,
    isRetry = false,
  ): Promise<Answer<Result & { session: SqlSession }>> {
    this.#onProgress = onProgress;
    this.#uploaded ??= this.#upload(this.#closing.signal);
    const { value: session, problem } = await this.#uploaded;
    if (problem) {
      this.close();
      return { problem };
    }
    for await (const event of stream<CsvEvent>(url`/ogel/v1/sql/${session.session}/csv/import`, request, {
      signal,
      ...SAFE,
    })) {
      if ("progress" in event) onProgress({ step: "Reading the file", part: event.progress });
      else if ("failed" in event) return failure(event.failed, "FAILED");
      else if (!("problem" in event)) return { value: { ...event, session } };
      else if (event.problem.code !== "NOT_FOUND" || isRetry) return event;
      else {
        // The session expired while the dialog was open.
        this.close();
        return this.#request(request, signal, onProgress, true);
      }
    }
    return failure("the response was interrupted", "LOST");
  }

  async #upload(signal: AbortSignal): Promise<Answer<SqlSession>> {
    const opened = await openSession(this.database.project, this.database.wanted);
    if (opened.problem) return opened;
    const { session } = opened.value;
    const end = () => leave(session);
    if (signal.aborted) end();
    signal.addEventListener("abort", end);
    addEventListener("pagehide", end, { signal });
    const { size } = this.file;
    for (let offset = 0; offset === 0 || offset < size; offset += PART_BYTES) {
      this.#onProgress({ step: "Uploading the file", part: offset / Math.max(size, 1) });
      const part = await this.file
        .slice(offset, offset + PART_BYTES)
        .arrayBuffer()
        .catch(() => undefined);
      if (!part) return failure("the browser can no longer read the file: choose it again");
      const path = url`/ogel/v1/sql/${session}/csv?offset=${offset}&size=${size}`;
      const { problem } = await put(path, part, { signal, limitMs: PART_TIMEOUT_MS, ...SAFE });
      if (problem) return { problem };
    }
    return opened;
  }
}
