import { useState } from "preact/hooks";
import type { Problem } from "../../api";
import type { Database } from "../../parts/database";
import { Empty } from "../../parts/empty";
import { Failure } from "../../parts/failure";

const SQL = "CREATE EXTENSION pg_stat_statements";

export function MissingExtension({ database, made }: { database: Database; made: () => Promise<void> }) {
  const [isRunning, setIsRunning] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const create = async () => {
    setIsRunning(true);
    const answer = await database.change(SQL);
    setProblem(answer.problem);
    if (!answer.problem) await made();
    setIsRunning(false);
  };
  const button = (
    <button class="button primary" disabled={isRunning} onClick={create}>
      {isRunning ? "Creating…" : "Create extension"}
    </button>
  );
  return (
    <>
      <Empty title="Query statistics need an extension" action={button}>
        <code>{SQL}</code> provides query statistics.
      </Empty>
      {problem && <Failure what="The extension was not created" problem={problem} />}
    </>
  );
}
