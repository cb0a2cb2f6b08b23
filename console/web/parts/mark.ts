// Identifies a transaction just before it commits, so that it can be undone.
import type { Cell } from "../sql";
import { SELECT } from "./quote";

export interface Mark {
  xid: number;
  /** In ms, by the database's clock; never later, as the commit may come within the same one. */
  at: number;
}

/** Name of a column that only a mark has. */
export const MARK = "ogel_mark";

/** Run after statements, in their transaction. */
export const ASK_MARK = `${SELECT} pg_catalog.pg_current_xact_id_if_assigned() AS ${MARK}, floor(extract(epoch FROM pg_catalog.clock_timestamp()) * 1000)::bigint`;

/** None when nothing was written. */
export function readMark([xid, at]: readonly Cell[]): Mark | undefined {
  return typeof xid === "string" ? { xid: Number(xid), at: Number(at) } : undefined;
}
