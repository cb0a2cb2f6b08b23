import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type Answer, consequence, patch, post, url } from "../../api";
import { refresh } from "../../data";
import { AddCompute } from "../../parts/add-compute";
import { Bytes } from "../../parts/amounts";
import { mainCompute } from "../../parts/compute";
import { Icon } from "../../parts/icon";
import { useIsLocal } from "../../parts/local";
import { marked } from "../../parts/marked";
import { Badge, DoesNotStart, StateSentence, settingsOf } from "../../parts/state";
import { Clock } from "../../parts/time";
import { toast } from "../../parts/toast";
import { hasOnlyOwnBranches, may, mayChange, mayRead, onlyIf } from "../../permissions";
import type { StoredBranch } from "../../types";
import { Compare } from "./compare";
import { CreateBranch } from "./create";
import { Delete } from "./delete";
import { Expire, Rename, Reset } from "./change";
import { TakeState } from "./take-state";
import { originsOf } from "./tree";

interface DetailsProps {
  project: string;
  branch: StoredBranch;
  branches: StoredBranch[];
  hasOwnPasswords: boolean;
  /** A key without the level `write` may connect to it. */
  isIsolated: boolean;
  close: () => void;
}

const DIALOGS = { create: CreateBranch, rename: Rename, expire: Expire, reset: Reset, compare: Compare, delete: Delete, takeState: TakeState };

/** All of one branch, and what can be done with it. */
export function Details({ project, branch, branches, hasOwnPasswords, isIsolated, close }: DetailsProps) {
  const [asked, setAsked] = useState<keyof typeof DIALOGS>();
  const isLocal = useIsLocal(project);
  const isChangeable = !branch.is_default || isLocal === false;
  const { parents, owners } = originsOf(branches);
  const [parent, owner] = [parents.get(branch), owners.get(branch)];
  const of = url`/api/v2/projects/${project}/branches/${branch.id}`;
  const change = async (asked: Promise<Answer<unknown>>, done: string) => {
    const { problem } = await asked;
    if (problem) toast(`${consequence(problem, `${branch.name} was not changed`)}: ${problem.message}`, "problem");
    else toast(done);
    refresh(url`/ogel/v1/projects/${project}/branches`);
  };
  const protect = () => {
    const isProtected = !branch.is_protected;
    const done = isProtected ? `${branch.name} is now protected from deletion and reset` : `${branch.name} is not protected any more`;
    return change(patch(of, { branch: { protected: isProtected } }), done);
  };
  const makeDefault = () => change(post(`${of}/set_as_default`), `${branch.name} is the default branch now`);
  const permits = (dialog: keyof typeof DIALOGS) => {
    if (dialog === "create") return may("branches");
    return dialog === "compare" ? mayRead(branch) : mayChange(branch) && mayChange(owner ?? branch);
  };
  const opens = (dialog: keyof typeof DIALOGS, name: ComponentChildren, kind = "") => (
    <button class={`button ${kind}`} onClick={() => setAsked(dialog)} {...onlyIf(permits(dialog))}>
      {name}
    </button>
  );
  const link = (screen: string, name: string, isPermitted: boolean) =>
    isPermitted && (
      <a class="button" href={url`/projects/${project}/${screen}?branch=${branch.id}`}>
        {name}
      </a>
    );
  const Dialog = asked && DIALOGS[asked];
  return (
    <aside class="card branches-details" aria-label="Details" onKeyDown={(event) => event.key === "Escape" && !asked && close()}>
      <header>
        <h2 id="branch-details" tabIndex={-1}>
          <bdi>{branch.name}</bdi>
        </h2>
        <button class="button quiet" aria-label="Close details" onClick={close}>
          <Icon name="close" />
        </button>
      </header>
      <Facts project={project} branch={branch} parent={parent} owner={owner} hasOwnPasswords={hasOwnPasswords} />
      <div class="branches-deeds">
        {owner && !owner.is_protected && opens("takeState", <span class="cut">Reset <bdi>{owner.name}</bdi> to this state</span>, "branches-whole")}
        {branch.endpoints.length > 0 ? (
          link("connect", "Connect", may("write") || (isIsolated && mayChange(branch)))
        ) : (
          <AddCompute project={project} branch={branch} />
        )}
        {link("restore", "Restore", mayRead(branch))}
        {link("upgrade", "Upgrade", !hasOnlyOwnBranches())}
        {opens("create", "Branch from here")}
        {isChangeable && opens("rename", "Rename")}
        <button class="button" onClick={protect} {...onlyIf(may("write"))}>
          {branch.is_protected ? "Unprotect" : "Protect"}
        </button>
        {!branch.is_default && opens("expire", branch.expires_at ? "Change expiration" : "Set expiration")}
        {!branch.is_default && isLocal === false && (
          <button class="button" onClick={makeDefault} {...onlyIf(may("write"))}>
            Make default
          </button>
        )}
        {parent && !owner && opens("compare", "Compare and merge", "branches-whole")}
        {parent && !owner && !branch.is_protected && opens("reset", "Reset to parent")}
        {!branch.is_default && !branch.is_protected && opens("delete", "Delete branch", "danger")}
      </div>
      {branch.is_protected && <p class="muted small">A protected branch cannot be reset or deleted.</p>}
      {branch.is_default && isLocal === false && <p class="muted small">The default branch cannot be deleted. Make another branch the default first.</p>}
      {owner?.is_protected && (
        <p class="muted small">
          To reset <bdi>{owner.name}</bdi> to this state, unprotect it first.
        </p>
      )}
      {isLocal && <MainStays branch={branch} />}
      {Dialog && <Dialog project={project} branch={branch} parent={parent} branches={branches} close={() => setAsked(undefined)} />}
    </aside>
  );
}

/** In place of the buttons that the database of `ogel up` has not. Names of branches need no quoting. */
function MainStays({ branch }: { branch: StoredBranch }) {
  const text = branch.is_default
    ? "`ogel up` starts this branch: it keeps its name, and stays until `ogel destroy` deletes the cluster."
    : `main stays the default branch: \`ogel branch reset main --from ${branch.name} -p main\` gives it the state of this one.`;
  return <p class="muted small branches-instead">{marked(text)}</p>;
}

interface FactsProps {
  project: string;
  branch: StoredBranch;
  parent?: StoredBranch;
  /** Whose earlier state it keeps. */
  owner?: StoredBranch;
  hasOwnPasswords: boolean;
}

function Facts({ project, branch, parent, owner, hasOwnPasswords }: FactsProps) {
  const compute = mainCompute(branch);
  return (
    <>
      {(branch.is_default || branch.is_protected || hasOwnPasswords) && (
        <p class="row">
          {branch.is_default && <Badge>default</Badge>}
          {branch.is_protected && <Badge>protected</Badge>}
          {hasOwnPasswords && <Badge>own passwords</Badge>}
        </p>
      )}
      {compute?.trouble ? (
        <DoesNotStart trouble={compute.trouble} settings={settingsOf(project, branch.id)} />
      ) : compute ? (
        <p>
          <StateSentence {...compute} endpoint={compute.id} />, since <Clock at={compute.since} />.
        </p>
      ) : (
        <p class="muted">This branch has no compute, so clients cannot connect.</p>
      )}
      <dl>
        {owner ? (
          <Fact name="Keeps">
            <bdi>{owner.name}</bdi> before a restore
          </Fact>
        ) : (
          <Fact name="Parent">{parent ? <bdi>{parent.name}</bdi> : "none"}</Fact>
        )}
        {branch.parent_time && !owner && (
          <Fact name="Branched at">
            <Clock at={branch.parent_time} />
          </Fact>
        )}
        <Fact name={owner ? "Kept since" : "Created"}>
          <Clock at={branch.created_at} />
        </Fact>
        {branch.expires_at && (
          <Fact name="Expires">
            <Clock at={branch.expires_at} />
          </Fact>
        )}
        <Fact name="PostgreSQL">{branch.pg_version}</Fact>
        <Fact name="Size">
          <Bytes size={branch.size_bytes} /> <span class="muted">with template databases</span>
        </Fact>
        <Fact name="WAL written">
          <Bytes size={branch.own_bytes} />
        </Fact>
      </dl>
    </>
  );
}

function Fact({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{children}</dd>
    </div>
  );
}
