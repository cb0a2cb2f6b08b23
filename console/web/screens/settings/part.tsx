import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import type { Problem } from "../../api";
import { Failure } from "../../parts/failure";
import { toast } from "../../parts/toast";

interface Draft<T> {
  draft: T;
  edit: (changes: Partial<T>) => void;
  isChanged: boolean;
  /** Forgets what was typed. */
  drop: () => void;
  /** It was stored: it is shown until that is read again. */
  keep: () => void;
}

/** What somebody is changing. Before and after that it is what is stored, also when another window has changed it. */
export function useDraft<T extends object>(stored: T): Draft<T> {
  const [edited, setEdited] = useState<Partial<T>>({});
  const [written, setWritten] = useState<string>();
  const present = JSON.stringify(stored);
  useEffect(() => {
    if (written === undefined || written === present) return;
    setEdited({});
    setWritten(undefined);
  }, [written, present]);
  const draft = { ...stored, ...edited };
  return {
    draft,
    edit: (changes) => {
      setEdited((old) => ({ ...old, ...changes }));
      setWritten(undefined);
    },
    isChanged: written === undefined && JSON.stringify(draft) !== present,
    drop: () => setEdited({}),
    keep: () => setWritten(present),
  };
}

interface PartProps extends Pick<Draft<object>, "isChanged" | "drop" | "keep"> {
  title: string;
  /** What it means. */
  about: ComponentChildren;
  save: () => Promise<Problem | undefined>;
  /** Beside the button, as long as nothing was changed. */
  aside?: ComponentChildren;
  children: ComponentChildren;
}

/** Some settings that are saved together. */
export function Part({ title, about, isChanged, save, drop, keep, aside, children }: PartProps) {
  const [isSaving, setIsSaving] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const submit = async (event: Event) => {
    // The form of a dialog in `aside` is submitted within this one.
    if (event.target !== event.currentTarget) return;
    event.preventDefault();
    setIsSaving(true);
    const found = await save();
    setIsSaving(false);
    setProblem(found);
    if (found) return;
    keep();
    toast(`${title}: saved`);
  };
  return (
    <section class="settings-part" aria-label={title}>
      <div>
        <h2>{title}</h2>
        <div class="muted">{about}</div>
      </div>
      <form onSubmit={submit}>
        {children}
        {problem && <Failure what="Nothing was changed" problem={problem} />}
        {isChanged ? (
          <div class="row">
            <button class="button primary" disabled={isSaving}>
              {isSaving ? "Saving…" : "Save"}
            </button>
            <button type="button" class="button" disabled={isSaving} onClick={() => (drop(), setProblem(undefined))}>
              Discard
            </button>
          </div>
        ) : (
          aside
        )}
      </form>
    </section>
  );
}

interface ChoicesProps<T extends string> {
  /** Names them for screen readers. */
  label: string;
  value: T;
  options: readonly { value: T; name: string; hint: ComponentChildren }[];
  onChange: (value: T) => void;
}

/** A few options, each with what it means. */
export function Choices<T extends string>({ label, value, options, onChange }: ChoicesProps<T>) {
  return (
    <fieldset class="choices" aria-label={label}>
      {options.map((option) => (
        <label key={option.value}>
          <input type="radio" name={label} checked={option.value === value} onChange={() => onChange(option.value)} />
          <span>{option.name}</span>
          <span class="field-hint">{option.hint}</span>
        </label>
      ))}
    </fieldset>
  );
}
