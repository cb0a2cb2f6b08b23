import { useState } from "preact/hooks";
import { type Problem, post, url } from "../api";
import { refresh, useGet } from "../data";
import type { Params } from "../params";
import { Empty } from "../parts/empty";
import { Failure, Loaded } from "../parts/failure";
import { Select } from "../parts/field";
import { OnBranch } from "../parts/on-branch";
import { clockTime } from "../parts/time";
import { may, mayChange, onlyIf } from "../permissions";
import { place, setQuery } from "../router";
import type { StoredBranch, Upgrade, UpgradeList } from "../types";
import { ConfirmUpgrade } from "./upgrade/confirm";
import { Run } from "./upgrade/run";
import { headline } from "./upgrade/words";

const EVERY_S = 15;

export default function UpgradeScreen({ project }: Params) {
  const got = useGet<UpgradeList>(url`/ogel/v1/projects/${project}/upgrades`, EVERY_S);
  return (
    <OnBranch project={project}>
      {(branch) => (
        <div class="stack upgrade">
          <Head branch={branch} />
          <Loaded got={got} what="The upgrades">
            {(list) => <OfBranch key={branch.id} project={project} branch={branch} list={list} />}
          </Loaded>
        </div>
      )}
    </OnBranch>
  );
}

function Head({ branch }: { branch: StoredBranch }) {
  return (
    <header class="head">
      <div>
        <h1>Upgrade</h1>
        <p class="muted">
          <bdi>{branch.name}</bdi> has PostgreSQL {branch.pg_version}.
        </p>
      </div>
    </header>
  );
}

interface OfBranchProps {
  project: string;
  branch: StoredBranch;
  list: UpgradeList;
}

function OfBranch({ project, branch, list: { upgrades, newest } }: OfBranchProps) {
  const own = upgrades.filter((one) => one.branch_id === branch.id);
  const shown = own.find((one) => one.id === place.value.query.get("upgrade")) ?? own[0];
  const isRunning = own.some((one) => one.state === "running");
  const isBehind = newest !== undefined && (branch.pg_version ?? newest) < newest;
  const options = own.map((one) => ({ value: one.id, name: `${clockTime(one.began_at)}: ${headline(one)}` }));
  return (
    <>
      {isBehind && !isRunning && <Offer project={project} branch={branch} to={newest} own={own} />}
      {!isBehind && !shown && (
        <Empty title="Nothing to upgrade">
          {newest === undefined
            ? "No host has reported its versions yet."
            : "No host has a newer major version of PostgreSQL."}
        </Empty>
      )}
      {shown && own.length > 1 && (
        <div class="row">
          <Select label="Attempt" value={shown.id} options={options} onChange={(id) => setQuery("upgrade", id)} />
        </div>
      )}
      {shown && <Run key={shown.id} listed={shown} />}
    </>
  );
}

interface OfferProps {
  project: string;
  branch: StoredBranch;
  to: number;
  /** The branch's upgrades and rehearsals so far, the newest first. */
  own: Upgrade[];
}

function Offer({ project, branch, to, own }: OfferProps) {
  const [isAsking, setIsAsking] = useState(false);
  const [isSending, setIsSending] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const tried = own.find((one) => one.rehearsal && one.state === "done" && one.to === to);
  const begin = async (wanted: { rehearsal: boolean; no_reindex?: boolean }) => {
    const answer = await post<Upgrade>(url`/ogel/v1/projects/${project}/branches/${branch.id}/upgrades`, {
      to,
      ...wanted,
    });
    // One that nobody has answered may have begun all the same.
    refresh(url`/ogel/v1/projects/${project}/upgrades`);
    if (answer.value) setQuery("upgrade", answer.value.id);
    return answer.problem;
  };
  const rehearse = async () => {
    setIsSending(true);
    setProblem(await begin({ rehearsal: true }));
    setIsSending(false);
  };
  const isUpgradeNext = tried?.findings.refusals.length === 0 && !branch.is_protected;
  return (
    <section class="card upgrade-part">
      <h2>PostgreSQL {to} is available</h2>
      <p>
        An upgrade makes new catalogs and touches no table, so its pause does not depend on the size of the data. Try it
        first: a copy is upgraded, and the slowest statements run on both versions. Trying wakes the branch, and changes
        nothing in it.
      </p>
      <div class="row">
        <button
          type="button"
          class={isUpgradeNext ? "button" : "button primary"}
          disabled={isSending}
          onClick={rehearse}
          {...onlyIf(may("branches"))}
        >
          Run trial upgrade
        </button>
        {!branch.is_protected && (
          <button
            type="button"
            class={isUpgradeNext ? "button primary" : "button"}
            onClick={() => setIsAsking(true)}
            {...onlyIf(mayChange(branch))}
          >
            Upgrade to {to}
          </button>
        )}
      </div>
      {branch.is_protected && (
        <p class="muted">
          A protected branch can only be tried. To upgrade it,{" "}
          <a href={url`/projects/${project}/branches?branch=${branch.id}`}>unprotect it</a> first.
        </p>
      )}
      {problem && <Failure what="Could not start the trial upgrade" problem={problem} />}
      {isAsking && (
        <ConfirmUpgrade
          branch={branch}
          to={to}
          tried={tried}
          begin={(no_reindex) => begin({ rehearsal: false, no_reindex })}
          close={() => setIsAsking(false)}
        />
      )}
    </section>
  );
}
