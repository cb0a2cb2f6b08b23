import { useState } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { mainCompute } from "../parts/compute";
import { Computes } from "../parts/compute-state";
import { DeletedList } from "../parts/deleted";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Icon } from "../parts/icon";
import { Search } from "../parts/search";
import { may, onlyIf } from "../permissions";
import { place, setQuery } from "../router";
import type { StoredBranch, Why } from "../types";
import { CreateBranch } from "./branches/create";
import { Details } from "./branches/details";
import { BranchList } from "./branches/list";
import { useOwnPasswords } from "./branches/own-passwords";

const OFTEN_S = 10;
/** Of so many branches the answer is long. */
const MANY = 200;

export default function Branches({ project }: Params) {
  const [isMany, setIsMany] = useState(false);
  const got = useGet<{ branches: StoredBranch[] }>(url`/ogel/v1/projects/${project}/branches`, isMany ? 60 : OFTEN_S);
  const why = useGet<Why[]>(url`/ogel/v1/projects/${project}/why`, isMany ? 60 : OFTEN_S);
  const [isCreating, setIsCreating] = useState(false);
  const branches = got.value?.branches ?? [];
  if (branches.length > MANY !== isMany) setIsMany(!isMany);
  return (
    <div class="stack">
      <header class="head">
        <div>
          <h1>Branches</h1>
          {branches.length > 0 && <Summary branches={branches} />}
        </div>
        {branches.length > 0 && (
          <button class="button primary" onClick={() => setIsCreating(true)} {...onlyIf(may("branches"))}>
            <Icon name="plus" /> Create branch
          </button>
        )}
      </header>
      <DeletedList project={project} />
      <Computes.Provider value={why.value}>
        <Loaded got={got} what="The branches">
          {({ branches }) => <Tree project={project} branches={branches} />}
        </Loaded>
      </Computes.Provider>
      {isCreating && <CreateBranch project={project} branches={branches} close={() => setIsCreating(false)} />}
    </div>
  );
}

function Summary({ branches }: { branches: StoredBranch[] }) {
  const awake = branches.filter((branch) => mainCompute(branch)?.is_awake).length;
  return (
    <p class="muted">
      {branches.length.toLocaleString("en")} in all, {awake.toLocaleString("en")} running
    </p>
  );
}

function Tree({ project, branches }: { project: string; branches: StoredBranch[] }) {
  const { query } = place.value;
  const ownPasswords = useOwnPasswords(project, branches);
  const text = query.get("q") ?? "";
  const wanted = query.get("branch");
  const chosen = wanted ? branches.find((one) => one.id === wanted || one.name === wanted) : branches.find((one) => one.is_default);
  const choose = (id: string, byKey: boolean) => {
    setQuery("branch", id);
    if (byKey) requestAnimationFrame(() => document.getElementById("branch-details")?.focus());
  };
  const back = () => {
    setQuery("branch", "");
    document.querySelector<HTMLElement>('[role="treeitem"][tabindex="0"]')?.focus();
  };
  const isFound = text === "" || branches.some((one) => one.name.toLowerCase().includes(text.trim().toLowerCase()) || one.id.includes(text.trim()));
  return (
    <div class="branches-split" data-chosen={wanted !== null}>
      <div class="stack">
        {branches.length > 8 && <Search label="Search branches" placeholder="Name or id" value={text} onInput={(text) => setQuery("q", text)} />}
        {isFound ? (
          <BranchList branches={branches} ownPasswords={ownPasswords} text={text} chosen={chosen?.id} choose={choose} />
        ) : (
          <Empty title="No matching branches" action={<button class="button" onClick={() => setQuery("q", "")}>Show all</button>}>
            Names and ids are searched.
          </Empty>
        )}
      </div>
      {chosen ? (
        <Details key={chosen.id} project={project} branch={chosen} branches={branches} hasOwnPasswords={ownPasswords.has(chosen.id)} isIsolated={ownPasswords.get(chosen.id) === true} close={back} />
      ) : (
        <aside class="card branches-details" aria-label="Details">
          <h2>Branch not found</h2>
          <p class="muted">It was deleted, or has expired.</p>
          <button class="button" onClick={back}>
            Show the default branch
          </button>
        </aside>
      )}
    </div>
  );
}
