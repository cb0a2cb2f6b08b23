// All screens. The menu shows them in this order; those of a project begin with /projects/:project.
import type { ComponentType } from "preact";
import type { Params } from "./params";
import { hasOnlyOwnBranches, isOnCall, may, mayReadLog, mayWriteData } from "./permissions";

export interface Route {
  path: string;
  name: string;
  /** The screen shows the selected branch, or both the project and that branch. Without it, it ignores the selection. */
  scope?: "branch" | "both";
  /** Whether the key may use the screen. By default, any key may that is not limited to its own branches. */
  permits?: () => boolean;
  /** Whether an on-call key may use the screen. By default, it may not. */
  onCall?: boolean | (() => boolean);
  runsSql?: boolean;
  load: () => Promise<{ default: ComponentType<Params> }>;
}

const anyKey = () => true;
const unrestricted = () => may("unrestricted");

export function isPermitted({ permits, onCall = false }: Route): boolean {
  if (isOnCall()) return typeof onCall === "function" ? onCall() : onCall;
  return permits?.() ?? !hasOnlyOwnBranches();
}

export const routes: Route[] = [
  { path: "/", name: "Projects", permits: anyKey, onCall: true, load: () => import("./screens/projects") },
  { path: "/usage", name: "Usage", load: () => import("./screens/usage") },
  { path: "/log", name: "Operations", load: () => import("./screens/log") },
  { path: "/audit", name: "Audit log", permits: unrestricted, load: () => import("./screens/audit") },
  { path: "/operator", name: "Operator", permits: unrestricted, load: () => import("./screens/operator") },
  { path: "/projects/:project", name: "Overview", load: () => import("./screens/overview") },
  {
    path: "/projects/:project/branches",
    name: "Branches",
    permits: anyKey,
    scope: "both",
    load: () => import("./screens/branches"),
  },
  { path: "/projects/:project/replicas", name: "Replicas", load: () => import("./screens/replicas") },
  { path: "/projects/:project/masking", name: "Masking", load: () => import("./screens/masking") },
  { path: "/projects/:project/usage", name: "Usage", load: () => import("./screens/usage") },
  { path: "/projects/:project/log", name: "Operations", load: () => import("./screens/log") },
  { path: "/projects/:project/settings", name: "Settings", scope: "both", load: () => import("./screens/settings") },
  {
    path: "/projects/:project/connect",
    name: "Connect",
    permits: () => may("branches"),
    scope: "branch",
    load: () => import("./screens/connect"),
  },
  {
    path: "/projects/:project/sql",
    name: "SQL",
    permits: anyKey,
    runsSql: true,
    scope: "branch",
    load: () => import("./screens/sql"),
  },
  {
    path: "/projects/:project/tables",
    name: "Tables",
    permits: anyKey,
    runsSql: true,
    scope: "branch",
    load: () => import("./screens/tables"),
  },
  {
    path: "/projects/:project/queries",
    name: "Queries",
    permits: mayWriteData,
    onCall: true,
    scope: "branch",
    load: () => import("./screens/queries"),
  },
  {
    path: "/projects/:project/server-log",
    name: "Server log",
    permits: mayWriteData,
    onCall: mayReadLog,
    scope: "branch",
    load: () => import("./screens/server-log"),
  },
  {
    path: "/projects/:project/monitoring",
    name: "Monitoring",
    permits: anyKey,
    onCall: true,
    scope: "branch",
    load: () => import("./screens/monitoring"),
  },
  {
    path: "/projects/:project/advice",
    name: "Advice",
    permits: anyKey,
    onCall: true,
    scope: "branch",
    load: () => import("./screens/advice"),
  },
  {
    path: "/projects/:project/roles",
    name: "Roles and databases",
    permits: anyKey,
    scope: "branch",
    load: () => import("./screens/roles"),
  },
  {
    path: "/projects/:project/restore",
    name: "Restore",
    permits: anyKey,
    scope: "branch",
    load: () => import("./screens/restore"),
  },
  { path: "/projects/:project/upgrade", name: "Upgrade", scope: "branch", load: () => import("./screens/upgrade") },
];
