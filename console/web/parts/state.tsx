import type { ComponentChildren } from "preact";
import { url } from "../api";
import type { Trouble, Why } from "../types";
import { describe, useIsStopped } from "./compute-state";
import { marked } from "./marked";
import { Clock, clockTime } from "./time";

interface StateProps {
  endpoint?: string;
  isAwake: boolean;
  isStopped?: boolean;
  /** The end of a sentence that begins with "because". */
  reason?: string;
  code?: Why["reason_code"];
  /** It cannot be woken: that comes before all else. */
  trouble?: Trouble;
}

/** Awake, asleep or neither, with the reason when there is room for it. */
export function StateBadge({ endpoint, isAwake, isStopped, reason, code, trouble }: StateProps) {
  const { state, because } = describe({ is_awake: isAwake, is_off: useIsStopped(endpoint) ?? isStopped, reason, reason_code: code });
  const word = trouble ? "Failed to start" : state;
  const title = trouble ? `${word} since ${clockTime(trouble.since)}: ${trouble.reason}` : reason && `${word} because ${because}`;
  return (
    <span class="state" data-awake={isAwake} data-trouble={trouble !== undefined} title={title}>
      <span class="state-word">{word}</span>
      {reason && <span class="state-reason">{marked(trouble?.reason ?? because)}</span>}
    </span>
  );
}

/** The state and its reason as a sentence, without the final period. */
export function StateSentence({ endpoint, is_awake, is_off, reason, reason_code }: Pick<Why, "endpoint" | "is_awake" | "is_off" | "reason" | "reason_code">) {
  const { state, because } = describe({ is_awake, is_off: useIsStopped(endpoint) ?? is_off, reason, reason_code });
  return (
    <>
      <strong>{state}</strong> because {marked(because)}
    </>
  );
}

/** Where the settings are that keep a compute from starting. */
export const settingsOf = (project: string, branch?: string) => url`/projects/${project}/settings` + (branch ? url`?branch=${branch}` : "");

/** Why a database cannot be woken, and what to do. */
export function DoesNotStart({ trouble: { since, reason, next }, settings }: { trouble: Trouble; settings: string }) {
  return (
    <>
      <p class="does-not-start">
        <strong>Failed to start</strong> since <Clock at={since} />: {marked(reason)}
      </p>
      <p class="muted does-not-start-next">
        Clients cannot connect. <a href={settings}>Open its settings</a>, or {marked(next)}.
      </p>
    </>
  );
}

/** A small word that marks something, such as a branch's "protected". */
export function Badge({ children }: { children: ComponentChildren }) {
  return <span class="badge">{children}</span>;
}
