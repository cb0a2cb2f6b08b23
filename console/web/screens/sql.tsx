import { useEffect, useState } from "preact/hooks";
import type { Params } from "../params";
import { addressWith } from "../parts/address";
import { useBranches } from "../parts/branches";
import { Confirm } from "../parts/dialog";
import { Icon } from "../parts/icon";
import { PasswordPrompt } from "../parts/password";
import { Tabs } from "../parts/tabs";
import { go, place, setQuery } from "../router";
import { remember } from "./sql/history";
import { History } from "./sql/history-dialog";
import { TabView } from "./sql/tab-view";
import { addTab, changeTab, dropTab, nameOf, tabsOf } from "./sql/tabs";
import { hasTransaction, letGo, workOf } from "./sql/work";

export default function Sql({ project }: Params) {
  const [isClosing, setIsClosing] = useState(false);
  const [hasHistory, setHasHistory] = useState(false);
  const tabs = tabsOf(project).value;
  const wanted = place.value.query.get("tab");
  const shown = tabs.find((tab) => tab.id === wanted) ?? tabs.at(-1);
  const { got, branches } = useBranches(project, 0);
  const defaultBranch = branches.find((one) => one.is_default)?.id;
  // A tab without a branch uses the default one, which some keys cannot.
  const branch = place.value.query.get("branch") ?? (defaultBranch || shown?.branch ? undefined : branches[0]?.id);
  const hasResponse = Boolean(got.value ?? got.problem);
  useEffect(() => {
    if (!branch && !shown) addTab(project);
    if (!branch || !hasResponse) return;
    // Following a link must not point an existing tab's statements at another branch.
    const tab = tabs.findLast((one) => (one.branch ?? defaultBranch) === branch) ?? addTab(project, "", { branch });
    go(addressWith({ branch: undefined, tab: tab.id }), { replace: true });
  }, [shown, branch, hasResponse]);
  // A tab keeps its branch when another one becomes the default. A session must therefore name it.
  const isUnbound = shown !== undefined && !shown.branch && !hasTransaction(shown.id);
  useEffect(() => {
    if (isUnbound && defaultBranch) changeTab(project, shown.id, { branch: defaultBranch });
  }, [shown, isUnbound, defaultBranch]);
  if (!shown || branch || (isUnbound && (defaultBranch || !hasResponse))) return null;
  const show = (id: string) => setQuery("tab", id);
  const open = (text = "") => show(addTab(project, text, { branch: shown.branch, database: shown.database, role: shown.role }).id);
  const close = async () => {
    letGo(shown.id);
    // Whoever closes it by mistake finds the text in the history.
    remember(project, { sql: shown.text, at: Date.now(), ms: 0 });
    const at = tabs.indexOf(shown);
    dropTab(project, shown.id);
    show((tabs[at + 1] ?? tabs[at - 1])?.id ?? "");
    return undefined;
  };
  const isBusy = hasTransaction(shown.id) || workOf(shown.id).value.running !== undefined;
  return (
    <div class="stack sql">
      <header class="head">
        <div class="row">
          <h1>SQL</h1>
          <p class="muted">Running a statement wakes the compute. Tabs are saved in this browser.</p>
        </div>
        <button class="button" onClick={() => setHasHistory(true)}>
          History
        </button>
      </header>
      <div class="sql-tabs">
        <div class="sql-tab-actions">
          <button class="button quiet" aria-label="New tab" title="New tab" onClick={() => open()}>
            <Icon name="plus" />
          </button>
          <button class="button quiet" aria-label="Close tab" title="Close tab" onClick={() => (isBusy ? setIsClosing(true) : close())}>
            <Icon name="close" />
          </button>
        </div>
        <Tabs
          label="Tabs"
          tabs={tabs.map((tab) => ({ id: tab.id, name: `${hasTransaction(tab.id) ? "● " : ""}${nameOf(tab)}` }))}
          shown={shown.id}
          show={show}
        >
          <TabView key={shown.id} project={project} tab={shown} />
        </Tabs>
      </div>
      {hasHistory && <History project={project} open={open} close={() => setHasHistory(false)} />}
      {isClosing && (
        <Confirm title="Close this tab?" action="Close tab" run={close} close={() => setIsClosing(false)}>
          <p>What runs in it is cancelled, and its open transaction is rolled back.</p>
        </Confirm>
      )}
      <PasswordPrompt />
    </div>
  );
}
