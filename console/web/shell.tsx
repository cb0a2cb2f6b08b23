// What is around every screen: where one is, and where one can go.
import { signal } from "@preact/signals";
import { useEffect, useMemo, useRef } from "preact/hooks";
import { consequence, url } from "./api";
import { useGet } from "./data";
import { KeySummary } from "./key-summary";
import { Empty } from "./parts/empty";
import { GoTo, openGoTo } from "./go-to";
import { Outage } from "./outage";
import type { Params } from "./params";
import { Icon } from "./parts/icon";
import { toast } from "./parts/toast";
import { Permitted } from "./permitted";
import { match, place } from "./router";
import { isPermitted, type Route, routes } from "./routes";
import { Lazy } from "./screen";
import { Selector, useSelection } from "./selector";
import { logOut, session } from "./session";
import { type Theme, theme } from "./theme";
import type { Project } from "./types";

const OF_PROJECT = "/projects/:project";
const isMenuOpen = signal(false);

function find(path: string): { route: Route; params: Params } | undefined {
  for (const route of routes) {
    const values = match(route.path, path);
    if (values) return { route, params: { project: "", branch: "", ...values } };
  }
}

export function Shell() {
  const { path } = place.value;
  const found = useMemo(() => find(path), [path]);
  const project = found?.params.project;
  const main = useRef<HTMLElement>(null);
  const isFirst = useRef(true);
  const name = useName(project);
  const selection = useSelection(project);
  useEffect(() => {
    document.title = [found?.route.name, name, "OgelBase"].filter(Boolean).join(" · ");
  }, [found, name]);
  useEffect(() => {
    isMenuOpen.value = false;
    // Whoever uses a screen reader hears that the screen has changed.
    if (!isFirst.current) main.current?.focus({ preventScroll: true });
    isFirst.current = false;
  }, [path]);
  return (
    <div class="shell">
      <a class="skip" href="#main" onClick={(event) => (event.preventDefault(), main.current?.focus())}>
        Skip to content
      </a>
      <header class="shell-bar">
        <button class="button quiet" aria-expanded={isMenuOpen.value} aria-controls="menu" aria-label="Menu" onClick={() => (isMenuOpen.value = !isMenuOpen.value)}>
          <Icon name={isMenuOpen.value ? "close" : "menu"} />
        </button>
        <a class="shell-mark" href="/">
          <Icon name="mark" /> OgelBase
        </a>
      </header>
      <aside class="shell-menu" id="menu" aria-label="Menu" data-open={isMenuOpen.value}>
        <a class="shell-mark" href="/">
          <Icon name="mark" /> OgelBase
        </a>
        <button class="shell-go-to" aria-keyshortcuts="Control+K" onClick={openGoTo}>
          <Icon name="search" /> Go to <kbd>Ctrl K</kbd>
        </button>
        <Menu route={found?.route} project={project} linkTo={selection.linkTo} />
        <Foot />
      </aside>
      <GoTo project={project} linkTo={selection.linkTo} route={found?.route} />
      <main class="shell-main" id="main" ref={main} tabIndex={-1}>
        <Outage path={path} />
        {project && <Selector projectName={name} selection={found?.route.scope && selection} />}
        {found ? (
          <Permitted route={found.route} project={found.params.project}>
            <Lazy key={found.route.path + project} {...found.route} params={found.params} />
          </Permitted>
        ) : (
          <Missing />
        )}
      </main>
    </div>
  );
}

function Menu({ route, project, linkTo }: { route?: Route; project?: string; linkTo: (route: Route) => string }) {
  const link = (to: Route) => (
    <li key={to.path}>
      <a href={linkTo(to)} aria-current={to === route ? "page" : undefined}>
        {to.name}
      </a>
    </li>
  );
  const isPlain = ({ path }: Route) => !path.replace(OF_PROJECT, "").includes(":");
  const ofProject = routes.filter((one) => one.path.startsWith(OF_PROJECT) && isPlain(one) && isPermitted(one));
  const ofAll = routes.filter((one) => !one.path.startsWith(OF_PROJECT) && isPlain(one) && isPermitted(one));
  return (
    <nav aria-label="Screens">
      {project ? (
        <>
          <a href="/">← Projects</a>
          {ofProject.some((one) => one.scope !== "branch") && <p class="shell-group">Project</p>}
          <ul>{ofProject.filter((one) => one.scope !== "branch").map(link)}</ul>
          <p class="shell-group">Branch</p>
          <ul>{ofProject.filter((one) => one.scope === "branch").map(link)}</ul>
        </>
      ) : (
        <ul>{ofAll.map(link)}</ul>
      )}
    </nav>
  );
}

/** Of a project, or its id until that is known. */
function useName(id?: string): string {
  const { value } = useGet<{ project: Project }>(id ? url`/api/v2/projects/${id}` : undefined);
  return value?.project.name ?? id ?? "";
}

const THEMES: { value: Theme; name: string; icon: "system" | "sun" | "moon" }[] = [
  { value: "system", name: "System theme", icon: "system" },
  { value: "light", name: "Light theme", icon: "sun" },
  { value: "dark", name: "Dark theme", icon: "moon" },
];

function Foot() {
  const { needs_login, version, commit } = session.value!;
  const leave = async () => {
    const problem = await logOut();
    if (problem) toast(`${consequence(problem, "Still logged in")}: ${problem.message}`, "problem");
  };
  return (
    <footer class="shell-foot">
      <KeySummary />
      <div class="shell-themes" role="group" aria-label="Theme">
        {THEMES.map(({ value, name, icon }) => (
          <button key={value} aria-pressed={theme.value === value} aria-label={name} title={name} onClick={() => (theme.value = value)}>
            <Icon name={icon} />
          </button>
        ))}
      </div>
      <span class="muted">{commit ? `${version} (${commit})` : version}</span>
      {needs_login && (
        <button class="button quiet" onClick={leave}>
          Log out
        </button>
      )}
    </footer>
  );
}

function Missing() {
  return (
    <Empty isScreen title="Page not found" action={<a class="button" href="/">All projects</a>}>
      It may have been deleted, or the URL is incomplete.
    </Empty>
  );
}
