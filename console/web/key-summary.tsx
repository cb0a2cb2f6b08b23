import { useState } from "preact/hooks";
import { Dialog } from "./parts/dialog";
import { Clock } from "./parts/time";
import { currentKey, may, mayCreateProjects, mayWriteData } from "./permissions";

/** Names the key of the login, and shows what it may do. */
export function KeySummary() {
  const [isOpen, setIsOpen] = useState(false);
  const key = currentKey();
  if (!key) return null;
  const abilities: [string, boolean][] = [
    ["Read the data of all branches", !key.own_branches],
    ["Create branches", may("branches")],
    ["Connect to branches that it created with their own passwords", may("branches")],
    ["Reset and delete unprotected branches that others created", may("branches") && !key.own_branches],
    [`Change data and read the server log${key.own_branches ? " on its own branches" : ""}`, mayWriteData()],
    ["Read all passwords, and change roles, settings and the default branch", may("write")],
    ["Create projects", mayCreateProjects()],
    ["Delete projects, delete permanently and set quotas", may("all")],
    ["Manage keys and hosts, and read the audit log", may("unrestricted")],
  ];
  const list = (title: string, wanted: boolean) => {
    const items = abilities
      .filter(([, isPermitted]) => isPermitted === wanted)
      .map(([text]) => <li key={text}>{text}</li>);
    return (
      items.length > 0 && (
        <section aria-label={title}>
          <h3>{title}</h3>
          <ul>{items}</ul>
        </section>
      )
    );
  };
  return (
    <>
      <button type="button" class="button quiet shell-key" onClick={() => setIsOpen(true)}>
        <span class="cut">
          Key <bdi>{key.name}</bdi>: {key.own_branches ? "own branches" : key.right}
        </span>
      </button>
      {isOpen && (
        <Dialog title={`Key ${key.name}`} close={() => setIsOpen(false)}>
          <div class="prose">
            <p>
              Projects: {key.projects?.join(", ") ?? "all"}. Expires:{" "}
              {key.expires_at ? <Clock at={key.expires_at} /> : "never"}.
            </p>
            {list("Permitted", true)}
            {list("Not permitted", false)}
          </div>
        </Dialog>
      )}
    </>
  );
}
