import { useState } from "preact/hooks";
import { download } from "../../api";
import { addressWith } from "../../parts/address";
import { saveFile } from "../../parts/save-file";
import { Segments } from "../../parts/segments";
import { TimeField } from "../../parts/time-field";
import { toast } from "../../parts/toast";
import { go, place } from "../../router";

const HOUR_MS = 3_600_000;
const MODES = [
  { value: "latest", name: "Latest" },
  { value: "range", name: "Time range" },
];

type Range = { from: number; to: number };

/** The range in the address, in ms. */
export function chosenRange(): Range | undefined {
  const read = (name: string) => Date.parse(place.value.query.get(name) ?? "");
  const range = { from: read("from"), to: read("to") };
  return Number.isNaN(range.from + range.to) ? undefined : range;
}

export const asQuery = ({ from, to }: Range) => ({
  from: new Date(from).toISOString(),
  to: new Date(to).toISOString(),
});

const choose = (range?: Range) =>
  go(addressWith(range ? asQuery(range) : { from: undefined, to: undefined }), { replace: true });

export function ChooseRange({ range }: { range?: Range }) {
  const lastHour = () => ({ from: Date.now() - HOUR_MS, to: Date.now() });
  return (
    <div class="choices server-log-range">
      <Segments
        label="Period"
        options={MODES}
        value={range ? "range" : "latest"}
        onChange={(mode) => choose(mode === "range" ? (range ?? lastHour()) : undefined)}
      />
      {range && <TimeField label="From" value={range.from} onChange={(from) => choose({ ...range, from })} />}
      {range && <TimeField label="To" value={range.to} onChange={(to) => choose({ ...range, to })} />}
    </div>
  );
}

export function DownloadLog({ path, name, disabled }: { path: string; name: string; disabled: boolean }) {
  const [isBusy, setIsBusy] = useState(false);
  const save = async () => {
    setIsBusy(true);
    const { value, problem } = await download(path);
    setIsBusy(false);
    if (problem) toast(`The log was not downloaded: ${problem.message}`, "problem");
    else saveFile(value, name);
  };
  return (
    <button
      type="button"
      class="button"
      title="All matching messages, for pgBadger"
      disabled={isBusy || disabled}
      onClick={save}
    >
      Download log
    </button>
  );
}
