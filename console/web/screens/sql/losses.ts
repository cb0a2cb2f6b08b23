// Which statements may lose something, or need what only their session has, as their outlines tell.
import type { Part } from "./statements";

const BEGINS = /^(BEGIN|START)\b/i;
const COMMITS = /^(COMMIT|END)\b(?! PREPARED)/i;
const ENDS_OTHERWISE = /^((ROLLBACK|ABORT)\b(?!.* (TO|PREPARED)\b)|PREPARE TRANSACTION \?)/i;
const CHAINS = /\bAND CHAIN$/i;

interface Transaction {
  parts: Part[];
  /** The statement that commits it. Without one, it is committed at the end of the text. */
  commit?: Part;
  /** It began before this text. */
  wasOpen: boolean;
}

/** The transactions that a text commits. PostgreSQL runs statements outside a block together in one transaction. */
function committed(parts: readonly Part[], isOpen: boolean): Transaction[] {
  const all: Transaction[] = [];
  let current: Transaction = { parts: [], wasOpen: isOpen };
  for (const part of parts) {
    const { outline = "" } = part;
    if (BEGINS.test(outline)) isOpen = true;
    else if (COMMITS.test(outline) || ENDS_OTHERWISE.test(outline)) {
      if (COMMITS.test(outline)) all.push({ ...current, commit: part });
      current = { parts: [], wasOpen: false };
      isOpen = CHAINS.test(outline);
    } else current.parts.push(part);
  }
  return isOpen ? all : [...all, current];
}

const EXPLAINED = /^EXPLAIN (?:\( [^)]*\bANALY[SZ]E\b[^)]*\)|ANALY[SZ]E(?: VERBOSE)?) /i;
const RUNS_QUERIES = /^(?:WITH|UPDATE|DELETE|COPY|\()/i;
/** Neither `SELECT … FOR UPDATE` nor `ON CONFLICT DO UPDATE`. */
const CHANGES = /^(WITH\b.* (?<!\b(FOR|KEY|DO|THEN) ))?(DELETE FROM|UPDATE)\b/i;

/** Whether a statement, or one in its WITH clause, updates or deletes without a condition. */
function lacksWhere({ outline = "" }: Part): boolean {
  const text = outline.replace(EXPLAINED, "");
  if (!RUNS_QUERIES.test(text)) return false;
  const open: string[][] = [[]];
  const closed: string[][] = [];
  for (const token of text.split(" ")) {
    if (token === "(") open.push([]);
    else if (token === ")" && open.length > 1) closed.push(open.pop()!);
    else open.at(-1)!.push(token);
  }
  return [...open, ...closed].map((tokens) => tokens.join(" ")).some((own) => CHANGES.test(own) && !/(?<! \.) WHERE\b/i.test(own));
}

/** The first statement that changes every row of a table, and that the same text commits. */
export const changesAll = (parts: readonly Part[], isOpen: boolean) =>
  committed(parts, isOpen)
    .flatMap((one) => one.parts)
    .find(lacksWhere);

const LOSES = /^(?:(?:WITH|COPY)\b.*\b(?:DELETE|UPDATE|MERGE)|DELETE|UPDATE|MERGE|TRUNCATE|DROP (?:TABLE|SCHEMA|MATERIALIZED))\b/i;
/** Alone, these may commit by themselves, which a second statement in the text would forbid. */
const MAY_LOSE = /^(?:DO|CALL|EXECUTE)\b/i;

/** Where the question for a transaction's mark is inserted. */
export interface MarkPoint {
  /** Before this statement, or else at the end of the text. */
  commit?: Part;
  /** The statement that may have lost something, if it is in this text. */
  sql?: string;
}

/** One point for each transaction that the text commits, and that may lose something. */
export function markPoints(parts: readonly Part[], isOpen: boolean): MarkPoint[] {
  if (parts.some(({ outline }) => outline === undefined)) return [];
  const loses = ({ outline = "" }: Part) => LOSES.test(outline.replace(EXPLAINED, "")) || (parts.length > 1 && MAY_LOSE.test(outline));
  return committed(parts, isOpen).flatMap(({ parts, commit, wasOpen }) => {
    const sql = parts.find(loses)?.sql;
    return sql !== undefined || wasOpen ? [{ commit, sql }] : [];
  });
}

const SETS =
  /^(?:SET (?!LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)|PREPARE (?!TRANSACTION\b)|LOAD\b|LISTEN\b|DECLARE\b.* WITH HOLD\b|CREATE (?:OR REPLACE )?(?:(?:LOCAL|GLOBAL) )?(?:TEMP|TEMPORARY)\b)|\bINTO (?:TEMP|TEMPORARY)\b|\b(?:set_config|pg_temp|pg_(?:try_)?advisory_lock\w*)\b/i;

/** Whether a text sets something that is there as long as its connection: a search path, a role, a temporary table. */
export const setsSomething = (parts: readonly Part[]) => parts.some(({ outline = "" }) => SETS.test(outline));
