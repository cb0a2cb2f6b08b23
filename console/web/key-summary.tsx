import { useState } from "preact/hooks";
import { Dialog } from "./parts/dialog";
import { kindOf } from "./parts/key-kind";
import { Clock } from "./parts/time";
import { currentKey, may, mayCreateProjects, mayReadLog, mayWriteData } from "./permissions";

/** Names the key of the login, and shows what it may do. */
export function KeySummary() {
  const [isOpen, setIsOpen] = useState(false);
  const key = currentKey();
  if (!key) return null;
  const where = key.own_branches ? " on its own branches" : "";
  const abilities: [string, boolean][] = [
    ["Read the data of all branches", may("read") && !key.own_branches],
    ["Create branches", may("branches")],
    ["Connect to branches that it created with their own passwords", may("branches")],
    ["Reset and delete unprotected branches that others created", may("branches") && !key.own_branches],
    [`See, cancel and terminate sessions${where}`, mayWriteData() || key.on_call],
    [`Read the server log${where}`, mayReadLog()],
    [`Change data${where}`, mayWriteData()],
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
          Key <bdi>{key.name}</bdi>: {kindOf(key)}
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
