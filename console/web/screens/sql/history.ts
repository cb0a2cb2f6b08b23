// What was run in this browser, the latest first.
const PREFIX = "ogel-sql-history/1/";
const MOST = 200;
const MOST_CHARS = 20_000;

export interface Entry {
  sql: string;
  /** When it began, in ms. */
  at: number;
  ms: number;
  /** The error's message. */
  failed?: string;
}

export function readHistory(project: string): Entry[] {
  try {
    const all: unknown = JSON.parse(localStorage.getItem(PREFIX + project) ?? "[]");
    const isEntry = (one: Partial<Entry> | null) => typeof one?.sql === "string" && typeof one.at === "number" && typeof one.ms === "number";
    return Array.isArray(all) ? all.filter(isEntry) : [];
  } catch {
    return [];
  }
}

/** The word `password`, or a URL that contains one. The browser must not store such a text. */
export const hasSecret = (text: string) => /\b(pg|ssl)?password\b|:\/\/[^\s/:]*:[^\s/@]*@/i.test(text);

export function remember(project: string, entry: Entry): void {
  if (hasSecret(entry.sql) || entry.sql.length > MOST_CHARS || entry.sql.trim() === "") return;
  const others = readHistory(project).filter((one) => one.sql !== entry.sql);
  for (let most = MOST; most >= 1; most = Math.floor(most / 2)) {
    try {
      return localStorage.setItem(PREFIX + project, JSON.stringify([entry, ...others].slice(0, most)));
    } catch {
      // There is no room: fewer.
    }
  }
}
