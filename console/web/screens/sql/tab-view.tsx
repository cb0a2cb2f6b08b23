import { useCallback, useEffect, useRef, useState } from "preact/hooks";
import { ChooseDatabase, useAwake } from "../../parts/choose-database";
import { NEW_CONNECTION } from "../../parts/database";
import { Confirm } from "../../parts/dialog";
import { useEarlier } from "../../parts/earlier";
import { TimeField } from "../../parts/time-field";
import { Clock, duration } from "../../parts/time";
import { toast } from "../../parts/toast";
import { Validity, useValidity } from "../../parts/validity";
import { setQuery } from "../../router";
import { useBranchSelection } from "../../selector";
import type { Choice } from "./choice";
import { type Editor, SqlEditor } from "./editor";
import { explain } from "./explain";
import { hasSecret, remember } from "./history";
import { changesAll } from "./losses";
import { loadNames, namesOf } from "./names";
import { Output } from "./output";
import { Schema } from "./schema";
import { type Part, type Span, offsetOf, statementAt, statements } from "./statements";
import { type Tab, changeTab, keepText } from "./tabs";
import { type Ended, type Running, change, execute, stop, workOf } from "./work";

/** A pause in typing after which the text is kept. */
const PAUSE_MS = 300;
const CHANGES_NAMES = /^(CREATE|ALTER|DROP)/;
const NO_END = "the end of the statement cannot be found: look for an unterminated string or comment, or a backslash, or select the text and run it";

type Deed = "run" | "run all" | "explain" | "estimate";

/** What is to be run, and from where in the text. */
interface Start {
  deed: Deed;
  running: Running;
  text: string;
  span: Span;
}

export function TabView({ project, tab }: { project: string; tab: Tab }) {
  const editor = useRef<Editor | undefined>(undefined);
  /** What the editor's text was made from. */
  const before = useRef(tab.text);
  const timer = useRef<ReturnType<typeof setTimeout> | undefined>(undefined);
  const [fault, setFault] = useState<{ at: number; text: string }>();
  /** It changes all rows of a table: that may be a mistake. */
  const [asked, setAsked] = useState<Start & { part: Part }>();
  const isSplitting = useRef(false);
  const { isValid, report } = useValidity();
  const earlier = useEarlier(project);
  const work = workOf(tab.id).value;
  const { branch, database, role, at } = tab;
  const choice: Choice = { branch, database, role, at };
  const isReady = useAwake(project, branch);

  const keep = () => {
    clearTimeout(timer.current);
    timer.current = undefined;
    const text = editor.current?.text();
    if (text === undefined || text === before.current) return;
    const { tab: kept, isKept } = keepText(project, tab, text, before.current);
    before.current = text;
    if (!isKept) toast("The browser has no room for this text: it is lost when this page closes. Close tabs that you do not need", "problem");
    if (kept.id === tab.id) return;
    toast("Another window has changed this tab: your text is in a new one");
    setQuery("tab", kept.id);
  };
  const latest = useRef(keep);
  latest.current = keep;
  useEffect(() => {
    const now = () => latest.current();
    addEventListener("pagehide", now);
    document.addEventListener("visibilitychange", now);
    return () => {
      removeEventListener("pagehide", now);
      document.removeEventListener("visibilitychange", now);
    };
  }, []);
  useEffect(() => {
    // It came from another window.
    if (timer.current !== undefined || !editor.current || editor.current.text() === tab.text) return;
    before.current = tab.text;
    editor.current.replace(tab.text);
  }, [tab.text]);

  const typed = () => {
    clearTimeout(timer.current);
    timer.current = setTimeout(() => latest.current(), PAUSE_MS);
    if (isReady) void loadNames(project, choice);
  };

  const refuse = (message: string) => change(workOf(tab.id), { items: [{ kind: "problem", what: "Nothing was run", problem: { status: 0, code: "", message } }], more: 0, origin: undefined });
  const start = async (deed: Deed) => {
    if (work.running !== undefined || isSplitting.current || !isValid || !editor.current) return;
    keep();
    const text = editor.current.text();
    const { from, to } = editor.current.selection();
    const isAtCursor = deed !== "run all" && from === to;
    let span = isAtCursor || deed === "run all" ? { from: 0, to: text.length } : { from, to };
    isSplitting.current = true;
    const { value, problem } = await statements(project, text.slice(span.from, span.to));
    isSplitting.current = false;
    if (problem) return refuse(problem.message);
    if (value.length === 0 || workOf(tab.id).value.running !== undefined) return;
    const isRun = deed === "run" || deed === "run all";
    if (!isRun && !isAtCursor && value.length > 1) return refuse("a plan is shown for one statement, and the selection has several");
    let parts = value;
    if (isAtCursor || !isRun) {
      const part = statementAt(value, from)!;
      if (part.outline === undefined) return refuse(NO_END);
      span = { from: span.from + part.from, to: span.from + part.to };
      parts = [{ ...part, from: 0, to: part.sql.length }];
    }
    const wanted: Start = { deed, running: { project, choice, sql: text.slice(span.from, span.to), parts }, text, span };
    const part = isRun && !at && changesAll(parts, workOf(tab.id).value.state !== "idle");
    if (part) setAsked({ ...wanted, part });
    else await begin(wanted);
  };
  const begin = async ({ deed, running, text, span }: Start) => {
    setFault(undefined);
    const began = Date.now();
    const isRun = deed === "run" || deed === "run all";
    const { sql } = running;
    const ended = isRun ? await execute(tab.id, running) : await explain(tab.id, running, deed === "explain");
    // Whoever runs it once more has read why it was refused.
    if (ended.problem?.code === NEW_CONNECTION) change(workOf(tab.id), { hasSet: false });
    remember(project, { sql, at: began, ms: ended.ms, failed: (ended.error ?? ended.problem)?.message });
    showFault(ended, text, span);
    const tags = workOf(tab.id).value.items.map((item) => (item.kind === "result" && item.complete?.tag) || "");
    if (!ended.problem) void loadNames(project, choice, isRun && tags.some((tag) => CHANGES_NAMES.test(tag)));
  };
  const showFault = ({ error }: Ended, text: string, span: Span) => {
    if (!error?.position) return;
    const place = span.from + offsetOf(text.slice(span.from, span.to), error.position);
    setFault({ at: place, text });
    // Whoever has typed on meanwhile would see it at a wrong place.
    if (editor.current?.text() === text) editor.current.underline(place);
  };
  const locate = fault && (() => (editor.current?.text() === fault.text && editor.current.underline(fault.at), editor.current?.focus()));
  const settle = (sql: string) => execute(tab.id, { project, choice, sql, parts: [{ from: 0, to: sql.length, sql, outline: sql }] });

  const names = namesOf(project, choice);
  const isOpen = work.state !== "idle";
  const isRunning = work.running !== undefined;
  // Another branch may have other databases.
  const select = useCallback((id: string) => changeTab(project, tab.id, { branch: id, database: undefined, role: undefined }), [project, tab.id]);
  useBranchSelection({ branch, select, disabled: isOpen || isRunning });
  return (
    <div class="sql-tab">
      <div class="sql-work">
        <SqlEditor
          text={tab.text}
          names={() => namesOf(project, choice)}
          onChange={typed}
          onRun={(isAll) => start(isAll ? "run all" : "run")}
          ready={(made) => {
            // The last words before the screen changes.
            if (!made && timer.current !== undefined) latest.current();
            editor.current = made;
          }}
        />
        {names && names.top.length > 0 && <Schema names={names} insert={(text) => editor.current?.insert(text)} />}
      </div>
      <div class="row">
        {isRunning ? (
          <>
            <button class="button danger" onClick={async () => tell(await stop(tab.id))}>
              Cancel
            </button>
            <Elapsed since={work.running!} isOpening={!work.session} />
          </>
        ) : (
          <>
            <button class="button primary" title="Ctrl+Enter: the selection, or the statement at the cursor" disabled={!isValid} onClick={() => start("run")}>
              Run
            </button>
            <button class="button" title="Ctrl+Shift+Enter" disabled={!isValid} onClick={() => start("run all")}>
              Run all
            </button>
            <button class="button" title="Runs the statement, measures each step, and rolls back its changes" disabled={!isValid} onClick={() => start("explain")}>
              Explain
            </button>
            <button class="button quiet" title="Shows the plan without running the statement" disabled={!isValid} onClick={() => start("estimate")}>
              Estimate
            </button>
          </>
        )}
        <div class="sql-choice">
          <ChooseDatabase project={project} place={choice} onChange={(place) => changeTab(project, tab.id, place)} hasRole disabled={isOpen || isRunning} />
          <Validity.Provider value={report}>
            <AsOf at={at} earlier={earlier} onChange={(at) => changeTab(project, tab.id, { at })} disabled={isOpen || isRunning} />
          </Validity.Provider>
        </div>
      </div>
      {hasSecret(tab.text) && <p class="muted small">The browser does not store this tab, because its text may contain a password.</p>}
      {isOpen && !isRunning && (
        <section class="sql-transaction" aria-label="Open transaction">
          <p>
            <strong>{work.state === "failed" ? "The transaction has failed" : "A transaction is open"}</strong> since <Clock at={work.since!} />.{" "}
            {work.state === "failed" ? "It can only be rolled back." : "It holds its locks, and is rolled back when nothing runs in it for 15 minutes."}
          </p>
          {work.state === "transaction" && (
            <button class="button" onClick={() => settle("COMMIT")}>
              Commit
            </button>
          )}
          <button class="button danger" onClick={() => settle("ROLLBACK")}>
            Roll back
          </button>
        </section>
      )}
      <Output tab={tab.id} project={project} locate={locate} />
      {asked && (
        <Confirm
          title="Change every row?"
          action="Run it"
          run={async () => void begin(asked)}
          close={() => setAsked(undefined)}
        >
          <p>This has no WHERE, so it changes or deletes all rows of its table, and is committed at once:</p>
          <pre class="sql-asked">{asked.part.sql}</pre>
          <p>
            Run <code>BEGIN;</code> first to review the result before you commit. After the commit, <em>Revert</em> can undo the transaction.
          </p>
        </Confirm>
      )}
    </div>
  );
}

function tell(problem: { message: string } | undefined) {
  if (problem) toast(`It may still run: ${problem.message}`, "problem");
}

function Elapsed({ since, isOpening }: { since: number; isOpening: boolean }) {
  const [now, setNow] = useState(Date.now());
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 200);
    return () => clearInterval(timer);
  }, []);
  return (
    <span class="muted">
      {isOpening ? "Waking the database" : "Running"} for {duration(Math.max(0, now - since))}
    </span>
  );
}

interface AsOfProps {
  at?: string;
  /** What it begins with. */
  earlier: () => number;
  onChange: (at: string | undefined) => void;
  disabled: boolean;
}

/** The database as it was, read-only. */
function AsOf({ at, earlier, onChange, disabled }: AsOfProps) {
  return (
    <fieldset class="sql-as-of" disabled={disabled}>
      <label class="row">
        <input type="checkbox" checked={at !== undefined} onChange={() => onChange(at === undefined ? new Date(earlier()).toISOString() : undefined)} />
        As of an earlier time
      </label>
      {at !== undefined && (
        <TimeField label="Time" value={new Date(at).getTime()} max={Date.now()} afterMax="it is in the future" onChange={(at) => onChange(new Date(at).toISOString())} />
      )}
    </fieldset>
  );
}
