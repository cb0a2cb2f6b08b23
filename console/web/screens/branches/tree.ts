// Branches as lines of a tree: each below the one that it was made from, the newest first.
import type { StoredBranch } from "../../types";

export interface Line {
  branch: StoredBranch;
  /** From 1. */
  level: number;
  /** Line of its parent. */
  parent?: number;
  /** Its place among those that were made from the same one, from 1, and how many they are. */
  place: number;
  siblings: number;
  /** Undefined: nothing was made from it. */
  isOpen?: boolean;
  /** For each level above: whether more is to come there below this line. */
  goesOn: boolean[];
}

interface Origins {
  /** The branch that each was made from. */
  parents: Map<StoredBranch, StoredBranch | undefined>;
  /** The branch whose earlier state each one keeps; only those that do. */
  owners: Map<StoredBranch, StoredBranch>;
}

/** What a branch was before it was restored is stored as its parent, though it is younger: here it is one of those that were made from it. */
export function originsOf(branches: readonly StoredBranch[]): Origins {
  const byId = new Map(branches.map((branch) => [branch.id, branch]));
  const made = new Map(branches.map((branch) => [branch, new Date(branch.created_at).getTime()]));
  const parents: Origins["parents"] = new Map();
  const owners: Origins["owners"] = new Map();
  for (const branch of [...branches].sort((a, b) => made.get(a)! - made.get(b)!)) {
    let parent = byId.get(branch.parent ?? "");
    for (; parent && made.get(parent)! > made.get(branch)!; parent = byId.get(parent.parent ?? "")) {
      if (parents.has(parent)) continue;
      parents.set(parent, branch);
      owners.set(parent, branch);
    }
    if (!parents.has(branch)) parents.set(branch, parent);
  }
  return { parents, owners };
}

/** Branches that keep this one from being deleted. Neither the one whose earlier state it keeps does, nor other states of that. */
export function childrenInTheWay(branches: readonly StoredBranch[], branch: StoredBranch): StoredBranch[] {
  const { owners } = originsOf(branches);
  const owner = owners.get(branch);
  const isOfOwner = (one: StoredBranch) => owner !== undefined && (one === owner || owners.get(one) === owner);
  return branches.filter((one) => one.parent === branch.id && !isOfOwner(one));
}

function childrenOf(parents: Origins["parents"], shown: ReadonlySet<StoredBranch>): Map<StoredBranch | undefined, StoredBranch[]> {
  const found = new Map<StoredBranch | undefined, StoredBranch[]>();
  for (const branch of shown) {
    const parent = parents.get(branch);
    const others = found.get(parent);
    if (others) others.push(branch);
    else found.set(parent, [branch]);
  }
  for (const children of found.values()) {
    children.sort((a, b) => Number(b.is_default) - Number(a.is_default) || b.created_at.localeCompare(a.created_at));
  }
  return found;
}

/** With `text`, only branches whose name or id has it, and those above them. */
export function linesOf(branches: readonly StoredBranch[], closed: ReadonlySet<string>, text: string): Line[] {
  const { parents } = originsOf(branches);
  const children = childrenOf(parents, fitting(parents, text));
  const lines: Line[] = [];
  const add = (of: StoredBranch | undefined, parent: number | undefined, goesOn: boolean[]) => {
    const here = children.get(of) ?? [];
    for (const [at, branch] of here.entries()) {
      const isOpen = children.has(branch) ? text !== "" || !closed.has(branch.id) : undefined;
      const below = [...goesOn, at < here.length - 1];
      lines.push({ branch, level: below.length, parent, place: at + 1, siblings: here.length, isOpen, goesOn: below });
      if (isOpen) add(branch, lines.length - 1, below);
    }
  };
  add(undefined, undefined, []);
  return lines;
}

function fitting(parents: Origins["parents"], text: string): ReadonlySet<StoredBranch> {
  const wanted = text.trim().toLowerCase();
  if (wanted === "") return new Set(parents.keys());
  const kept = new Set<StoredBranch>();
  for (const branch of parents.keys()) {
    if (!branch.name.toLowerCase().includes(wanted) && !branch.id.includes(wanted)) continue;
    for (let at: StoredBranch | undefined = branch; at && !kept.has(at); at = parents.get(at)) kept.add(at);
  }
  return kept;
}
