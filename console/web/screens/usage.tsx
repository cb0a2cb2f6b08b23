import { useMemo } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { bytes } from "../parts/amounts";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Tabs } from "../parts/tabs";
import { place, setQuery } from "../router";
import type { Usage as Bill, StoredBranch } from "../types";
import { DayChart } from "./usage/chart";
import { Download } from "./usage/download";
import { Months } from "./usage/months";
import { daysOf, isMonth, monthName, query, thisMonth } from "./usage/month";
import { Storage } from "./usage/storage";
import { sums } from "./usage/sums";
import { Breakdown } from "./usage/breakdown";
import { Totals, measureOf } from "./usage/totals";

const EVERY_S = 300;

/** What was used and what it costs: of all projects, or of one. */
export default function Usage({ project }: Params) {
  const wanted = place.value.query.get("month") ?? "";
  const month = isMonth(wanted) ? wanted : thisMonth();
  const got = useGet<Bill>(`/ogel/v1/usage${query(month, project)}`, month === thisMonth() ? EVERY_S : 0);
  return (
    <div class="stack">
      <header class="head">
        <h1>Usage</h1>
        <div class="row">
          <Months month={month} />
          {got.value && got.value.lines.length > 0 && <Download bill={got.value} month={month} project={project} />}
        </div>
      </header>
      <Loaded got={got} what="The usage">
        {(bill) =>
          bill.lines.length > 0 ? (
            <Month bill={bill} month={month} project={project} />
          ) : (
            <Empty title={`Nothing was used in ${monthName(month)}`}>
              Running time is metered every minute, and storage every hour. A suspended project is billed only for storage.
            </Empty>
          )
        }
      </Loaded>
      {got.value?.storage && <Storage storage={got.value.storage} currency={got.value.currency} />}
    </div>
  );
}

type Grouping = "things" | "days";

function Month({ bill, month, project }: { bill: Bill; month: string; project: string }) {
  const branches = useGet<{ branches: StoredBranch[] }>(project ? url`/ogel/v1/projects/${project}/branches` : undefined).value?.branches;
  const measure = measureOf(place.value.query.get("show") ?? "");
  const byDay = useMemo(() => sums(bill.lines, (line) => line.day), [bill]);
  const all = useMemo(() => sums(bill.lines, () => "").get("")!, [bill]);
  const days = daysOf(month).map((day) => ({ day, value: measure.of(byDay.get(day)) }));
  const shown: Grouping = place.value.query.get("by") === "days" ? "days" : "things";
  const tabs = [
    { id: "things" as const, name: project ? "By branch" : "By project" },
    { id: "days" as const, name: "By day" },
  ];
  return (
    <>
      <Totals bill={bill} all={all} project={project} measure={measure.id} isThisMonth={month === thisMonth()} />
      {month === thisMonth() && Boolean(bill.deleted_bytes) && (
        <p class="muted">{bytes(bill.deleted_bytes!)} of the data is deleted. It is billed as long as it can be undeleted.</p>
      )}
      <DayChart name={measure.name} days={days} show={(value) => measure.show(value, bill.currency)} />
      <div>
        <Tabs label="Grouping" tabs={tabs} shown={shown} show={(id) => setQuery("by", id === "days" ? id : "")}>
          <div class="usage-list">
            <Breakdown by={shown === "days" ? "day" : project ? "branch" : "project"} bill={bill} branches={branches} month={month} />
          </div>
        </Tabs>
      </div>
    </>
  );
}
