// The tabs of a project, kept in the browser, each in an entry of its own. A window that would overwrite what another one has written makes a
// new tab instead.
import { type Signal, signal } from "@preact/signals";
import type { Choice } from "./choice";
import { hasSecret } from "./history";
import { hasTransaction } from "./work";

export interface Tab extends Choice {
  id: string;
  text: string;
}

/** The number is that of the format: another one begins anew, and leaves this. */
const PREFIX = "ogel-sql/1/";
const open = new Map<string, Signal<Tab[]>>();

const NOT_STORED = "-- The text of this tab was not stored, because it may have contained a secret.";
/** A part of a text could be a statement with another effect, so none of it is stored. */
const storable = (text: string) => (hasSecret(text) ? NOT_STORED : text);

const keyOf = (project: string, id: string) => `${PREFIX}${project}/${id}`;

/** What is stored, or nothing when it cannot be read. */
function read(key: string): Tab | undefined {
  try {
    const { text, branch, database, role, at } = JSON.parse(localStorage.getItem(key) ?? "");
    if (typeof text !== "string") return undefined;
    const known = (value: unknown) => (typeof value === "string" ? value : undefined);
    return { id: key.split("/").pop()!, text, branch: known(branch), database: known(database), role: known(role), at: known(at) };
  } catch {
    return undefined;
  }
}

function readAll(project: string): Tab[] {
  const tabs: Tab[] = [];
  for (const key of Object.keys(localStorage)) {
    if (!key.startsWith(keyOf(project, ""))) continue;
    const tab = read(key);
    if (tab) tabs.push(tab);
    else localStorage.removeItem(key);
    // An earlier release stored every text.
    if (tab && hasSecret(tab.text)) store(project, tab);
  }
  return tabs.sort((a, b) => (a.id < b.id ? -1 : 1));
}

/** The oldest first. */
export function tabsOf(project: string): Signal<Tab[]> {
  const found = open.get(project) ?? signal(readAll(project));
  open.set(project, found);
  return found;
}

// Its beginning is the time, so that they sort.
const newId = () => Date.now().toString(36) + Math.random().toString(36).slice(2, 8);

export function addTab(project: string, text = "", { branch, database, role, at }: Choice = {}): Tab {
  const tab = { id: newId(), text, branch, database, role, at };
  tabsOf(project).value = [...tabsOf(project).value, tab];
  store(project, tab);
  return tab;
}

/** Keeps a choice. */
export function changeTab(project: string, id: string, choice: Choice): void {
  const tabs = tabsOf(project);
  tabs.value = tabs.value.map((tab) => (tab.id === id ? { ...tab, ...choice } : tab));
  const changed = tabs.value.find((tab) => tab.id === id);
  if (changed) store(project, changed);
}

/** Keeps a text that was made from the one `before`. Gives the tab that has it: a new one, when another window has changed this one meanwhile. */
export function keepText(project: string, { id, ...choice }: Tab, text: string, before: string): { tab: Tab; isKept: boolean } {
  const tabs = tabsOf(project);
  const stored = read(keyOf(project, id));
  if (stored && stored.text !== storable(before) && stored.text !== storable(text)) {
    tabs.value = tabs.value.map((tab) => (tab.id === id ? stored : tab));
    return { tab: addTab(project, text, choice), isKept: true };
  }
  const tab = { ...choice, id, text };
  // Another window may have closed it.
  tabs.value = tabs.value.some((one) => one.id === id) ? tabs.value.map((one) => (one.id === id ? tab : one)) : [...tabs.value, tab];
  return { tab, isKept: store(project, tab) };
}

export function dropTab(project: string, id: string): void {
  tabsOf(project).value = tabsOf(project).value.filter((tab) => tab.id !== id);
  localStorage.removeItem(keyOf(project, id));
}

function store(project: string, { id, ...tab }: Tab): boolean {
  try {
    localStorage.setItem(keyOf(project, id), JSON.stringify({ ...tab, text: storable(tab.text) }));
    return true;
  } catch {
    // The browser gives a site about 5 MB.
    return false;
  }
}

// Another window has changed, added or closed something.
addEventListener("storage", ({ key }) => {
  for (const [project, tabs] of open) {
    if (key !== null && !key.startsWith(keyOf(project, ""))) continue;
    const ownText = ({ id, text }: Tab) => tabs.value.find((own) => own.id === id && storable(own.text) === text)?.text ?? text;
    const stored = readAll(project).map((tab) => ({ ...tab, text: ownText(tab) }));
    // What could not be stored is here only; and what was closed there may have a transaction open here.
    const isHere = (id: string) => hasTransaction(id) || (key !== null && key !== keyOf(project, id));
    const ownOnly = tabs.value.filter(({ id }) => isHere(id) && !stored.some((one) => one.id === id));
    tabs.value = [...stored, ...ownOnly].sort((a, b) => (a.id < b.id ? -1 : 1));
  }
});

/** The first words of a text, without comments. */
export function nameOf({ text }: Pick<Tab, "text">): string {
  const start = text.slice(0, 2000);
  const plain = start.replace(/--[^\n]*|\/\*[^]*?\*\//g, " ").trim() || start.trim().replace(/^[-/*\s]+/, "");
  const line = plain.replace(/\s+/g, " ");
  const [cut = ""] = line.match(/^.{0,24}/u) ?? [];
  return cut === line ? line || "Empty" : `${cut.trim()}…`;
}
