import { useState } from "preact/hooks";
import type { Params } from "../params";
import { RANGES, chosenMinutes } from "../parts/activity";
import { addressWith } from "../parts/address";
import { Asleep } from "../parts/asleep";
import { diagnosingRole, useBranchDatabases } from "../parts/branch-databases";
import { useSelectedBranch } from "../parts/branches";
import { ChooseDatabase, useAwake } from "../parts/choose-database";
import { useDatabase } from "../parts/database";
import { Loaded } from "../parts/failure";
import { OnBranch } from "../parts/on-branch";
import { PasswordPrompt } from "../parts/password";
import { Segments } from "../parts/segments";
import { useQuery } from "../parts/use-query";
import { isOnCall } from "../permissions";
import { go, place } from "../router";
import { Counts } from "./queries/counts";
import { HiddenRows } from "./queries/hidden-rows";
import { MissingExtension } from "./queries/missing-extension";
import { NotLoaded } from "./queries/not-loaded";
import { PastQueries } from "./queries/past";
import { RunningNow } from "./queries/running-now";
import { EXTENSION, readExtension } from "./queries/statements";

const TIMES = [{ value: 0, name: "Now" }, ...RANGES];

function ChooseTime() {
  const choose = (value: number) => go(addressWith({ minutes: value ? String(value) : undefined, statement: undefined }), { replace: true });
  return (
    <div class="choices">
      <Segments label="Time" options={TIMES} value={chosenMinutes() ?? 0} onChange={choose} />
    </div>
  );
}

export default function Queries(params: Params) {
  const minutes = chosenMinutes();
  if (minutes === undefined) return isOnCall() ? <WithoutSql {...params} /> : <CurrentQueries {...params} />;
  return (
    <div class="stack queries">
      <header class="head">
        <div>
          <h1>Queries</h1>
          <p class="muted">The most expensive statements of all databases.</p>
        </div>
      </header>
      <ChooseTime />
      <OnBranch project={params.project}>{(branch) => <PastQueries project={params.project} branch={branch.id} minutes={minutes} />}</OnBranch>
    </div>
  );
}

function WithoutSql({ project }: Params) {
  return (
    <div class="stack queries">
      <header>
        <h1>Queries</h1>
        <p class="muted">Active statements, without their values.</p>
      </header>
      <ChooseTime />
      <RunningNow project={project} branch={place.value.query.get("branch") ?? undefined} />
    </div>
  );
}

function CurrentQueries({ project }: Params) {
  const { query } = place.value;
  const [branch, name] = [useSelectedBranch(project), query.get("database") ?? undefined];
  const at = JSON.stringify([branch, name]);
  const isReady = useAwake(project, branch);
  const [asked, setAsked] = useState<string>();
  if (isReady && asked !== at) setAsked(at);
  const roles = useBranchDatabases(project, branch);
  const hasRole = roles.value !== undefined || roles.problem !== undefined;
  const database = useDatabase(project, { branch, database: name, role: diagnosingRole(roles.value, name), use_reserved: true });
  // The administrative role may lack the privilege to create objects in this database.
  const maintained = useDatabase(project, { branch, database: name });
  const extension = useQuery(database, asked === at && hasRole ? EXTENSION : undefined, readExtension);
  return (
    <div class="stack queries">
      <header class="head">
        <div>
          <h1>Queries</h1>
          <p class="muted">Active and most expensive statements.</p>
        </div>
        <ChooseDatabase
          project={project}
          place={{ branch, database: name }}
          onChange={({ database }) => go(addressWith({ database, statement: undefined }), { replace: true })}
        />
      </header>
      <ChooseTime />
      <RunningNow project={project} branch={branch} />
      {asked !== at || !hasRole ? (
        asked !== at && isReady === false && <Asleep what="its queries" wake={() => setAsked(at)} />
      ) : (
        <>
          <HiddenRows database={database} />
          <Loaded got={extension} what="The statistics" isWaking={isReady === false}>
            {({ schema, isLoaded, libraries }) => {
              if (!isLoaded) return <NotLoaded project={project} branch={branch} libraries={libraries} />;
              return schema ? <Counts project={project} database={database} schema={schema} /> : <MissingExtension database={maintained} made={extension.reload} />;
            }}
          </Loaded>
        </>
      )}
      <PasswordPrompt />
    </div>
  );
}
