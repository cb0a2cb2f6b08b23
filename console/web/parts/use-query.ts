import { type Answer } from "../api";
import { useAnswer } from "../data";
import type { Database, Result } from "./database";

/** The results of SQL for a screen, kept while others are open. Without `sql` nothing is asked, and nobody is woken. */
export function useQuery<T>(database: Database, sql: string | undefined, read: (results: Result[]) => T, options?: { isKept: boolean }) {
  const key = sql && JSON.stringify(["sql", database.project, database.wanted, sql]);
  return useAnswer<T>(key, async (): Promise<Answer<T>> => {
    const { value, problem } = await database.ask(sql!);
    return problem ? { problem } : { value: read(value) };
  }, 0, options);
}
