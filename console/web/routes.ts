// All screens. The menu shows them in this order; those of a project begin with /projects/:project.
import type { ComponentType } from "preact";
import type { Params } from "./params";

export interface Route {
  path: string;
  name: string;
  /** The screen shows the selected branch, or both the project and that branch. Without it, it ignores the selection. */
  scope?: "branch" | "both";
  load: () => Promise<{ default: ComponentType<Params> }>;
}

export const routes: Route[] = [
  { path: "/", name: "Projects", load: () => import("./screens/projects") },
  { path: "/usage", name: "Usage", load: () => import("./screens/usage") },
  { path: "/log", name: "Operations", load: () => import("./screens/log") },
  { path: "/operator", name: "Operator", load: () => import("./screens/operator") },
  { path: "/projects/:project", name: "Overview", load: () => import("./screens/overview") },
  { path: "/projects/:project/branches", name: "Branches", scope: "both", load: () => import("./screens/branches") },
  { path: "/projects/:project/replicas", name: "Replicas", load: () => import("./screens/replicas") },
  { path: "/projects/:project/masking", name: "Masking", load: () => import("./screens/masking") },
  { path: "/projects/:project/usage", name: "Usage", load: () => import("./screens/usage") },
  { path: "/projects/:project/log", name: "Operations", load: () => import("./screens/log") },
  { path: "/projects/:project/settings", name: "Settings", scope: "both", load: () => import("./screens/settings") },
  { path: "/projects/:project/connect", name: "Connect", scope: "branch", load: () => import("./screens/connect") },
  { path: "/projects/:project/sql", name: "SQL", scope: "branch", load: () => import("./screens/sql") },
  { path: "/projects/:project/tables", name: "Tables", scope: "branch", load: () => import("./screens/tables") },
  { path: "/projects/:project/queries", name: "Queries", scope: "branch", load: () => import("./screens/queries") },
  {
    path: "/projects/:project/server-log",
    name: "Server log",
    scope: "branch",
    load: () => import("./screens/server-log"),
  },
  {
    path: "/projects/:project/monitoring",
    name: "Monitoring",
    scope: "branch",
    load: () => import("./screens/monitoring"),
  },
  {
    path: "/projects/:project/roles",
    name: "Roles and databases",
    scope: "branch",
    load: () => import("./screens/roles"),
  },
  { path: "/projects/:project/restore", name: "Restore", scope: "branch", load: () => import("./screens/restore") },
  { path: "/projects/:project/upgrade", name: "Upgrade", scope: "branch", load: () => import("./screens/upgrade") },
];
