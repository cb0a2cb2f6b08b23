import { useEffect, useState } from "preact/hooks";
import type { Database } from "../../parts/database";
import { Loaded } from "../../parts/failure";
import { duration } from "../../parts/time";
import { toast } from "../../parts/toast";
import { useQuery } from "../../parts/use-query";
import { RUNNING, type Running, readRunning, stopping } from "./statements";

const EVERY_MS = 5_000;

/** What runs, and what holds a transaction open. It is read again while there is any: then the database is awake anyway. */
export function RunningNow({ database }: { database: Database }) {
  const got = useQuery(database, RUNNING, readRunning);
  const isAny = (got.value?.length ?? 0) > 0 && !got.problem;
  useEffect(() => {
    if (!isAny) return;
    const timer = setInterval(() => document.visibilityState === "visible" && void got.reload(), EVERY_MS);
    return () => clearInterval(timer);
  }, [isAny, got.reload]);
  return (
    <section>
      <div class="row">
        <h2>Running now</h2>
        <button class="button quiet" onClick={got.reload}>
          Refresh
        </button>
      </div>
      <Loaded got={got} what="What runs now">
        {(all) =>
          all.length === 0 ? (
            <p class="muted">Nothing.</p>
          ) : (
            <ul class="running">
              {all.map((one) => (
                <One key={one.pid + one.startedAt} one={one} database={database} reload={got.reload} />
              ))}
            </ul>
          )
        }
      </Loaded>
    </section>
  );
}

function One({ one, database, reload }: { one: Running; database: Database; reload: () => Promise<void> }) {
  const [isStopping, setIsStopping] = useState(false);
  const stop = async () => {
    setIsStopping(true);
    const { value, problem } = await database.ask(stopping(one));
    if (problem) toast(`It still runs: ${problem.message}`, "problem");
    else if (value[0]!.count === 0) toast("It had ended already");
    await reload();
    setIsStopping(false);
  };
  const { role, application, isIdle, ms, waitsFor, blockedBy, text, pid } = one;
  return (
    <li>
      <div>
        <code class="running-text">{text}</code>
        <p class="muted small">
          {isIdle ? "Transaction open for " : "Runs for "}
          {duration(Math.max(0, ms))}, as {role}
          {application && `, ${application}`}
          , process {pid}
          {blockedBy ? `, waits for process ${blockedBy}` : waitsFor && `, ${waitsFor}`}
        </p>
      </div>
      <button class="button danger" disabled={isStopping} onClick={stop}>
        {isIdle ? "Terminate session" : "Cancel"}
      </button>
    </li>
  );
}
