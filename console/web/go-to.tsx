// Ctrl+K: another project or screen, by a part of its name.
import { signal } from "@preact/signals";
import { useId, useState } from "preact/hooks";
import { useGet } from "./data";
import { Dialog } from "./parts/dialog";
import { go } from "./router";
import { isPermitted, type Route, routes } from "./routes";
import type { Project } from "./types";

const OF_PROJECT = "/projects/:project";
const OFFERED = 10;

const isOpen = signal(false);

export const openGoTo = () => (isOpen.value = true);

addEventListener("keydown", (event) => {
  const isWanted = event.key.toLowerCase() === "k" && (event.ctrlKey || event.metaKey) && !event.shiftKey && !event.altKey;
  if (!isWanted || document.querySelector("dialog[open]")) return;
  event.preventDefault();
  openGoTo();
});

interface GoToProps {
  /** Where one is. */
  project?: string;
  linkTo: (route: Route) => string;
  route?: Route;
}

interface Target {
  name: string;
  about: string;
  href: string;
}

export function GoTo(props: GoToProps) {
  return isOpen.value ? <Choice {...props} /> : null;
}

function Choice({ project, linkTo, route }: GoToProps) {
  const id = useId();
  const [text, setText] = useState("");
  const [chosen, setChosen] = useState(0);
  const wanted = text.trim().toLowerCase();
  const query = new URLSearchParams({ limit: String(OFFERED), search: text.trim() });
  const found = useGet<{ projects: Project[] }>(`/api/v2/projects?${query}`).value?.projects ?? [];
  // Whoever looks at the branches of one project wants to see those of the other.
  const screen = route?.path.startsWith(OF_PROJECT) ? route.path.slice(OF_PROJECT.length) : "";
  const projects = found.filter((one) => one.id !== project).map((one): Target => ({ name: one.name, about: "project", href: `/projects/${encodeURIComponent(one.id)}${screen}` }));
  const screens = routes
    .filter(isPermitted)
    .filter((one) => wanted !== "" && one.name.toLowerCase().includes(wanted) && (project || !one.path.startsWith(OF_PROJECT)))
    .map((one): Target => ({ name: one.name, about: one.path.startsWith(OF_PROJECT) ? "here" : "all projects", href: linkTo(one) }));
  const targets = [...screens.reverse(), ...projects];
  const active = Math.min(chosen, targets.length - 1);
  const close = () => (isOpen.value = false);
  const take = (target?: Target) => {
    if (!target) return;
    close();
    go(target.href);
  };
  const press = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.isComposing || (step === undefined && event.key !== "Enter")) return;
    event.preventDefault();
    if (step === undefined) take(targets[active]);
    else if (targets.length > 0) setChosen((active + step + targets.length) % targets.length);
  };
  return (
    <Dialog title="Go to" close={close}>
      <div class="go-to">
        <input
          role="combobox"
          aria-label="Project or screen"
          aria-expanded={targets.length > 0}
          aria-controls={id}
          aria-activedescendant={targets.length > 0 ? `${id}-${active}` : undefined}
          placeholder="Project or screen"
          autocomplete="off"
          spellcheck={false}
          autofocus
          value={text}
          onInput={(event) => (setText(event.currentTarget.value), setChosen(0))}
          onKeyDown={press}
        />
        <ul id={id} role="listbox" aria-label="Found">
          {targets.map((target, at) => (
            <li key={target.href} id={`${id}-${at}`} role="option" aria-selected={at === active} onClick={() => take(target)}>
              <bdi class="cut">{target.name}</bdi> <span class="muted small">{target.about}</span>
            </li>
          ))}
        </ul>
      </div>
    </Dialog>
  );
}
