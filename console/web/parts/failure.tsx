import type { ComponentChildren } from "preact";
import { type Problem, consequence } from "../api";
import type { Got } from "../data";
import { Empty } from "./empty";
import { Icon } from "./icon";
import { marked } from "./marked";
import { Clock } from "./time";

/** What did not work, why, and what to do: `what` is the consequence, the problem has the rest. */
export function Failure({ what, problem, retry }: { what: string; problem: Problem; retry?: () => void }) {
  return (
    <div class="failure" role="alert">
      <Icon name="alert" />
      <div>
        <strong>{consequence(problem, what)}</strong>
        <p>{marked(sentence(problem.message))}</p>
        {problem.isUnsure && <p>The server may have applied the request. Check that before you repeat it.</p>}
        {problem.requestId && <p class="muted small">Request {problem.requestId}</p>}
        {retry && (
          <button class="button" onClick={retry}>
            Try again
          </button>
        )}
      </div>
    </div>
  );
}

interface LoadedProps<T> {
  got: Got<T> & { reload: () => void };
  /** Names what is shown, for the sentence "The branches could not be loaded". */
  what: string;
  /** It is the whole screen. */
  isScreen?: boolean;
  /** A database has to wake for it: that takes a moment longer. */
  isWaking?: boolean;
  children: (value: T) => ComponentChildren;
}

/** Shows an answer as soon as there is one. When a refresh fails, the last one stays, with its time. */
export function Loaded<T>({ got: { value, problem, at, reload }, what, isScreen, isWaking, children }: LoadedProps<T>) {
  if (value === undefined) {
    if (problem?.code === "NOT_FOUND") {
      return (
        <Empty title="Not found" isScreen={isScreen} action={isScreen && <a class="button" href="/">All projects</a>}>
          {marked(sentence(problem.message))}
        </Empty>
      );
    }
    return problem ? <Failure what={`${what} could not be loaded`} problem={problem} retry={reload} /> : <p class="loading">{isWaking ? "Waking the database: about a second…" : "Loading…"}</p>;
  }
  return (
    <>
      {problem && (
        <p class="stale" role="status">
          As of <Clock at={at!} />: {marked(problem.message)}
        </p>
      )}
      {children(value)}
    </>
  );
}

/** A first word that may be a name, whose case matters: it is not a plain word, or is a subject without an article. */
const NAME_FIRST = /^(?:[a-z]*[^a-z\s,:;'-]|(?!(?:it|this|that|there|nothing|which)\b)\S+ (?:is|was|has|does|must|cannot|needs|requires|already)\b)/;

/** Messages of the API begin small and end without a point. */
export function sentence(text: string): string {
  const [first = "", ...rest] = text;
  return (NAME_FIRST.test(text) ? first : first.toUpperCase()) + rest.join("") + (/[.!?]$/.test(text) ? "" : ".");
}
