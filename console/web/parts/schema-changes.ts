// Compares two schema dumps object by object.

export interface Line {
  sign: "+" | "-" | " ";
  text: string;
}

export interface SchemaChange {
  /** For example "table orders in public". */
  object: string;
  kind: "Added" | "Removed" | "Changed";
  lines: Line[];
}

const HEADER = /^--\n-- Name: (.*); Type: (.*); Schema: (.*); Owner:.*\n--\n/m;
const TRAILER = /\n--\n-- PostgreSQL database dump complete\n--\s*(\\unrestrict \w+\s*)?$/;
/** pg_dump writes these before the first table, so they would appear to belong to whichever object precedes it. */
const DEFAULTS = /^SET (default_tablespace = ''|default_table_access_method = heap);$/gm;
/** Beyond this many pairs of lines, a definition is shown as replaced rather than aligned. */
const MOST_PAIRS = 4_000_000;

function definitions(dump: string): Map<string, string[]> {
  const found = new Map<string, string[]>();
  const parts = dump.replace(TRAILER, "").split(HEADER);
  for (let at = 1; at < parts.length; at += 4) {
    const [name, type = "", schema, body = ""] = parts.slice(at, at + 4);
    const where = schema === "-" ? "" : ` in ${schema}`;
    const object = `${type === "ACL" ? "privileges on" : type.toLowerCase()} ${name}${where}`;
    found.set(object, [...(found.get(object) ?? []), ...body.replace(DEFAULTS, "").trim().split("\n")]);
  }
  return found;
}

/** Aligns two definitions on their longest common subsequence of lines. */
function align(before: string[], after: string[]): Line[] {
  const width = after.length + 1;
  const common = new Uint32Array(before.length * width > MOST_PAIRS ? 0 : before.length * width);
  const length = (old: number, now: number) => common[old * width + now] ?? 0;
  for (let old = common.length / width - 1; old >= 0; old--) {
    for (let now = after.length - 1; now >= 0; now--) {
      common[old * width + now] =
        before[old] === after[now]
          ? length(old + 1, now + 1) + 1
          : Math.max(length(old + 1, now), length(old, now + 1));
    }
  }
  const lines: Line[] = [];
  for (let old = 0, now = 0; old < before.length || now < after.length;) {
    const isRemoved = old < before.length && length(old + 1, now) >= length(old, now + 1);
    const sign = before[old] === after[now] ? " " : isRemoved || now === after.length ? "-" : "+";
    lines.push({ sign, text: (sign === "+" ? after[now] : before[old]) ?? "" });
    if (sign !== "+") old++;
    if (sign !== "-") now++;
  }
  return lines;
}

export function schemaChanges(beforeDump: string, afterDump: string): SchemaChange[] {
  const [before, after] = [definitions(beforeDump), definitions(afterDump)];
  return [...new Set([...after.keys(), ...before.keys()])].flatMap((object): SchemaChange[] => {
    const [old, now] = [before.get(object), after.get(object)];
    if (old?.join("\n") === now?.join("\n")) return [];
    return [{ object, kind: !old ? "Added" : !now ? "Removed" : "Changed", lines: align(old ?? [], now ?? []) }];
  });
}
