// Requests to the control plane. Refusals are data, never exceptions: `const { value, problem } = await get<Project>(…)`.
import { signal } from "@preact/signals";

/** Why there is no answer. */
export interface Problem {
  /** 0 when nobody has answered. */
  status: number;
  /** Never changes; the message may. */
  code: string;
  /** Cause and next step. */
  message: string;
  requestId?: string;
  /** A change was sent, and may or may not have been applied. */
  isUnsure?: boolean;
}

/** Counts the changes with an unknown outcome. What the screen shows is loaded again after each. */
export const unknownOutcomes = signal(0);

export function unsure(problem: Problem): Problem {
  unknownOutcomes.value += 1;
  return { ...problem, isUnsure: true };
}

/** What a failed change means: `failure`, unless it may have been applied. */
export const consequence = ({ isUnsure }: Problem, failure: string) => (isUnsure ? "The outcome is unknown" : failure);

export const INTERRUPTED: Problem = { status: 0, code: "LOST", message: "the response was interrupted" };

export type Answer<T> = { value: T; problem?: undefined } | { value?: undefined; problem: Problem };

export interface Options {
  signal?: AbortSignal;
  /** Waking a database and making a project take longer than reading. */
  limitMs?: number;
  /** The request changes nothing that lasts, although it is not a GET. */
  isSafe?: boolean;
}

export const SAFE = { isSafe: true };

const LIMIT_MS = 30_000;

/** Set as soon as a request is refused for want of a login. */
export const isLoggedOut = signal(false);

/** What the last response for each path has omitted because a service has failed, and why. */
export const omissions = signal(new Map<string, string>());

function noteOmission(path: string, omitted: string | null): void {
  if (omitted === (omissions.peek().get(path) ?? null)) return;
  const all = new Map(omissions.peek());
  if (omitted === null) all.delete(path);
  else all.set(path, omitted);
  omissions.value = all;
}

export const get = <T>(path: string, options?: Options) => request<T>("GET", path, undefined, { ...options, ...SAFE });
export const post = <T>(path: string, body?: unknown, options?: Options) => request<T>("POST", path, body, options);
export const put = <T>(path: string, body: unknown, options?: Options) => request<T>("PUT", path, body, options);
export const patch = <T>(path: string, body: unknown, options?: Options) => request<T>("PATCH", path, body, options);
export const remove = <T>(path: string, options?: Options) => request<T>("DELETE", path, undefined, options);

/** A path whose parts are escaped: `` url`/api/v2/projects/${id}` ``. */
export function url(parts: TemplateStringsArray, ...values: (string | number)[]): string {
  return parts.reduce((path, part, at) => path + encodeURIComponent(values[at - 1] ?? "") + part);
}

/** The path of a role or a database. Browsers drop the segments `.` and `..`, so the server accepts them with a suffix. */
export const named = (list: string, name: string) =>
  `${list}/${encodeURIComponent(name)}${/^\.\.?$/.test(name) ? "%00" : ""}`;

/** The control plane says "none" by null or by leaving a field out; screens see only the latter. Lists keep their nulls. */
function dropNull(this: unknown, _name: string, value: unknown): unknown {
  return value === null && !Array.isArray(this) ? undefined : value;
}

async function request<T>(method: string, path: string, body: unknown, options: Options = {}): Promise<Answer<T>> {
  const { response, problem } = await send(method, path, body, options);
  if (problem) return { problem };
  try {
    const text = await response.text();
    return { value: (text === "" ? undefined : JSON.parse(text, dropNull)) as T };
  } catch (error) {
    return { problem: broken(error, options) };
  }
}

/** A response as a file. One that is interrupted is a problem. */
export async function download(path: string): Promise<Answer<Blob>> {
  const options = { limitMs: 3_600_000, ...SAFE };
  const { response, problem } = await send("GET", path, undefined, options);
  if (problem) return { problem };
  try {
    return { value: await response.blob() };
  } catch (error) {
    return { problem: broken(error, options) };
  }
}

/** The objects of an answer that is streamed, one a line, as they come. A refusal or a broken connection is its last item. */
export async function* stream<T>(
  path: string,
  body: unknown,
  options: Options = {},
): AsyncGenerator<T | { problem: Problem }> {
  const { response, problem } = await send("POST", path, body, { limitMs: 24 * 3_600_000, ...options });
  if (problem) return yield { problem };
  try {
    let rest = "";
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    for (let read = await reader.read(); !read.done; read = await reader.read()) {
      const lines = (rest + read.value).split("\n");
      rest = lines.pop()!;
      for (const line of lines) if (line !== "") yield JSON.parse(line) as T;
    }
    if (rest !== "") yield JSON.parse(rest) as T;
  } catch (error) {
    yield { problem: broken(error, options) };
  }
}

type Sent = { response: Response; problem?: undefined } | { response?: undefined; problem: Problem };

/** Counts the requests other than GET. */
export let sentCount = 0;

async function send(method: string, path: string, body: unknown, options: Options): Promise<Sent> {
  if (method !== "GET") sentCount += 1;
  const limit = AbortSignal.timeout(options.limitMs ?? LIMIT_MS);
  const headers: Record<string, string> = { "x-ogel-console": "1" };
  const isBinary = body instanceof ArrayBuffer;
  if (body !== undefined) headers["content-type"] = isBinary ? "application/octet-stream" : "application/json";
  try {
    const response = await fetch(path, {
      method,
      headers,
      body: body === undefined || isBinary ? body : JSON.stringify(body),
      signal: options.signal ? AbortSignal.any([limit, options.signal]) : limit,
    });
    noteOmission(path, response.ok ? response.headers.get("ogel-omitted") : null);
    if (response.ok) return { response };
    if (response.status === 401 && path !== "/ogel/v1/session") isLoggedOut.value = true;
    const problem = await refusal(response);
    // Only the control plane's own 503 says that it has not carried out the request.
    const isRefused = response.status < 500 || (response.status === 503 && problem.requestId !== undefined);
    return { problem: isRefused || options.isSafe ? problem : unsure(problem) };
  } catch (error) {
    return { problem: broken(error, options) };
  }
}

async function refusal(response: Response): Promise<Problem> {
  const { status } = response;
  const text = await response.text().catch(() => "");
  try {
    // The services behind the control plane say `error` and `next` instead of `message`.
    const { message, code, request_id, error, next } = JSON.parse(text);
    const said = message ?? [error, next].filter(Boolean).join(": ");
    if (said) return { status, code: code ?? "", message: said, requestId: request_id };
  } catch {
    // Something in between has answered, a proxy for example.
  }
  return {
    status,
    code: "",
    message: `the server answered with status ${status} and no reason: try again, and see \`ogel logs control-plane\``,
  };
}

function broken(error: unknown, { signal, limitMs = LIMIT_MS, isSafe }: Options): Problem {
  const isTimeout = error instanceof DOMException && error.name === "TimeoutError";
  const problem = signal?.aborted
    ? { status: 0, code: "ABORTED", message: "the request was cancelled" }
    : isTimeout
      ? { status: 0, code: "TIMEOUT", message: `no answer within ${Math.round(limitMs / 1000)} s` }
      : {
          status: 0,
          code: "UNREACHABLE",
          message: "the control plane cannot be reached: `ogel status` shows whether it is running",
        };
  return isSafe ? problem : unsure(problem);
}
