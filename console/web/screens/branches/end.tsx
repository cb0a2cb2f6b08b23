import { Select } from "../../parts/field";
import { TimeField } from "../../parts/time-field";

const DAY_MS = 86_400_000;
const DAYS = [1, 7, 30];

/** So many days from now. */
export const endIn = (days: number) => Date.now() + days * DAY_MS;

interface EndProps {
  /** Undefined: it has none. */
  end?: number;
  change: (end: number | undefined) => void;
}

/** When a branch or a key expires. */
export function End({ end, change }: EndProps) {
  const days = DAYS.find((days) => end !== undefined && Math.abs(end - endIn(days)) < 60_000);
  const shown = end === undefined ? "never" : days === undefined ? "time" : String(days);
  const options = [
    { value: "never", name: "Never" },
    ...DAYS.map((days) => ({ value: String(days), name: days === 1 ? "In a day" : `In ${days} days` })),
    { value: "time", name: "At a time" },
  ];
  const choose = (wanted: string) => {
    if (wanted === "never") change(undefined);
    else if (wanted === "time") change((end ?? Date.now()) + 3_600_000);
    else change(endIn(Number(wanted)));
  };
  return (
    <>
      <Select label="Expiration" value={shown} options={options} onChange={choose} />
      {shown === "time" && <TimeField label="Time" value={end!} onChange={change} min={Date.now()} beforeMin="select a future time" />}
    </>
  );
}
