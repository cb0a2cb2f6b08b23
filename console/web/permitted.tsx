import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { url } from "./api";
import { useBranches } from "./parts/branches";
import { Empty } from "./parts/empty";
import { Loaded } from "./parts/failure";
import { hasOnlyOwnBranches, isOnCall, mayWriteData } from "./permissions";
import { go } from "./router";
import { isPermitted, type Route } from "./routes";

interface Props {
  route: Route;
  project: string;
  children: ComponentChildren;
}

/** Shows a screen if the key may use it, so that it sends no requests that would be refused. */
export function Permitted({ route, project, children }: Props) {
  if (route.path === "/projects/:project" && !isPermitted(route)) {
    return <Redirect to={url`/projects/${project}/${isOnCall() ? "queries" : "branches"}`} />;
  }
  if (!isPermitted(route)) {
    return (
      <Empty isScreen title="Not permitted">
        Your key cannot use the screen {route.name}.
      </Empty>
    );
  }
  if (hasOnlyOwnBranches() && route.scope === "branch") return <OnOwnBranch project={project}>{children}</OnOwnBranch>;
  return (
    <>
      {route.runsSql && !mayWriteData() && (
        <p class="muted">With this key, SQL runs on a temporary read-only copy of the branch.</p>
      )}
      {children}
    </>
  );
}

function Redirect({ to }: { to: string }) {
  useEffect(() => go(to, { replace: true }), [to]);
  return null;
}

/** A key that is limited to its own branches has none at first. */
function OnOwnBranch({ project, children }: Omit<Props, "route">) {
  const { got, branches } = useBranches(project, 0);
  const first = branches[0]?.id;
  const create = (
    <a class="button" href={url`/projects/${project}/branches`}>
      Branches
    </a>
  );
  return (
    <Loaded got={got} what="The branches">
      {() =>
        first ? (
          children
        ) : (
          <Empty isScreen title="No branch yet" action={create}>
            Your key can use only the branches that it created.
          </Empty>
        )
      }
    </Loaded>
  );
}
