import type { ComponentChildren } from "preact";
import { useContext, useId, useLayoutEffect, useState } from "preact/hooks";
import { Field } from "./field";
import { clockTime } from "./time";
import { Validity } from "./validity";
import { momentsOf, wallTime, zoneAt } from "./wall-clock";

interface TimeFieldProps {
  label: string;
  /** In ms. */
  value: number;
  onChange: (at: number) => void;
  /** What can be had. Beyond it the field says so, and reports to `Validity` instead of changing the value. */
  min?: number;
  max?: number;
  /** Why that is the earliest: the end of "… is too early: ". */
  beforeMin?: string;
  /** The same for the latest. */
  afterMax?: string;
  hint?: ComponentChildren;
}

/** A moment to the second, typed. Where the clocks were set back, it asks which of the two is meant. */
export function TimeField({ label, value, onChange, min = -Infinity, max = Infinity, beforeMin, afterMax, hint }: TimeFieldProps) {
  const [text, setText] = useState(wallTime(value));
  const [error, setError] = useState<string>();
  // It is moved by others, too, such as a slider.
  useLayoutEffect(() => {
    setText(wallTime(value));
    setError(undefined);
  }, [value]);
  const [id, report, isValid] = [useId(), useContext(Validity), error === undefined];
  useLayoutEffect(() => {
    if (isValid) return;
    report?.(id, false);
    return () => report?.(id, true);
  }, [isValid]);
  const moments = momentsOf(text);
  const take = (at: number) => {
    const second = 1000;
    const isEarly = at < min - second;
    const isLate = at > max + second;
    setError(isEarly ? `${clockTime(at)} is too early: ${beforeMin}` : isLate ? `${clockTime(at)} is too late: ${afterMax}` : undefined);
    if (!isEarly && !isLate) onChange(Math.min(Math.max(at, min), max));
  };
  const typed = (text: string) => {
    setText(text);
    const found = momentsOf(text);
    // While it is typed, a part may be missing.
    if (text === "") setError("A part of the time is missing");
    else if (found.length === 0) setError("The clocks were set forward then: this time does not exist");
    else take(found[0]!);
  };
  return (
    <div class="time-field">
      <Field label={label} hint={hint ?? zoneAt(value)} error={error}>
        <input type="datetime-local" step={1} value={text} onInput={(event) => typed(event.currentTarget.value)} />
      </Field>
      {moments.length > 1 && (
        <fieldset class="row small">
          <legend>The clocks were set back: this time is ambiguous</legend>
          {moments.map((at) => (
            <label key={at} class="row">
              <input type="radio" checked={Math.abs(at - value) < 1000} onChange={() => take(at)} /> {zoneAt(at)}
            </label>
          ))}
        </fieldset>
      )}
    </div>
  );
}
