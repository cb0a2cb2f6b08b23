import { TakeBack, type Taken, TakenBack } from "../../parts/take-back";
import { Clock } from "../../parts/time";
import { type Revertible, change, workOf } from "./work";

/** Reverts the last destructive transactions of a tab, where they were run. */
export function TakeBackRun({ tab, project }: { tab: string; project: string }) {
  const work = workOf(tab);
  const { revertible = [], running } = work.value;
  const row = (one: Revertible) => {
    const { mark, place, sql, taken } = one;
    const take = (taken: Taken) => change(work, { revertible: work.value.revertible?.map((other) => (other === one ? { ...one, taken } : other)) });
    if (taken) return <TakenBack key={mark.xid} project={project} taken={taken} change={take} />;
    return (
      <div key={mark.xid} class="row sql-revert">
        <TakeBack project={project} place={place} mark={mark} done={take} disabled={running !== undefined} />
        <span class="muted">
          Transaction {mark.xid} of <Clock at={mark.at} /> on <bdi>{one.branch}</bdi>
        </span>
        {sql && <code class="cut">{sql.slice(0, 200)}</code>}
      </div>
    );
  };
  return <>{revertible.map(row)}</>;
}
