// Shown above every screen: the open failures of the health model, and the data that responses have omitted.
import { useLayoutEffect } from "preact/hooks";
import { omissions } from "./api";
import { useGet } from "./data";
import { Icon } from "./parts/icon";
import { marked } from "./parts/marked";
import { may } from "./permissions";
import type { ClusterHealth } from "./types";

const EVERY_S = 30;
const MOST_SHOWN = 3;
/** That screen lists all findings. */
const OPERATOR = "/operator";

export function Outage({ path }: { path: string }) {
  const { value } = useGet<ClusterHealth>(path === OPERATOR ? undefined : "/ogel/v1/health", EVERY_S);
  useLayoutEffect(() => {
    omissions.value = new Map();
  }, [path]);
  const failures = value?.findings.filter(({ status }) => status === "failed") ?? [];
  const omitted = new Set([...omissions.value.values()].flatMap((text) => text.split("; ")));
  if (failures.length === 0 && omitted.size === 0) return null;
  return (
    <section class="failure outage" aria-label="Outage" aria-live="polite">
      <Icon name="alert" />
      <div>
        {failures.slice(0, MOST_SHOWN).map(({ subject, detail, hint }) => (
          <p key={subject + detail}>
            <strong>
              Failure: <bdi>{subject}</bdi>.
            </strong>{" "}
            {detail}
            {hint && <span class="small"> (hint: {marked(hint)})</span>}
          </p>
        ))}
        {failures.length > MOST_SHOWN && (
          <p>
            {failures.length} failures in all: see{" "}
            {may("unrestricted") ? <a href={OPERATOR}>Operator</a> : <code>ogel status</code>}.
          </p>
        )}
        {[...omitted].map((text) => (
          <p key={text}>This screen omits {text}.</p>
        ))}
      </div>
    </section>
  );
}
