import { useEffect, useState } from "preact/hooks";
import { type Answer, post, remove, SAFE, url } from "../../api";
import { refresh, useGet } from "../../data";
import { Code, cover } from "../../parts/connection";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog";
import { Failure, Loaded } from "../../parts/failure";
import { Select } from "../../parts/field";
import { useIsLocal } from "../../parts/local";
import { toast } from "../../parts/toast";
import type { Replica, StoredBranch } from "../../types";

/** A compute is started or stopped for these. */
const CHANGE = { limitMs: 120_000 };

const KINDS = [
  { value: "follow", name: "Following: current data" },
  { value: "moment", name: "Static: data as of its start; allows temporary tables" },
] as const;

/** The values of `hot_standby_feedback`. */
const LONG_QUERIES = [
  { value: "off", name: "Cancel after blocking replay for 30 s" },
  { value: "on", name: "Allow to finish (hot standby feedback)" },
] as const;

interface Props {
  project: string;
  close: () => void;
}

const changed = (project: string) => refresh(url`/ogel/v1/projects/${project}`);

export function Create({ project, made, close }: Props & { made: (id: string) => void }) {
  const branches = useGet<{ branches: StoredBranch[] }>(url`/ogel/v1/projects/${project}/branches`);
  const isLocal = useIsLocal(project);
  const [chosen, setChosen] = useState<string>();
  const [kind, setKind] = useState<Replica["kind"]>("follow");
  const [feedback, setFeedback] = useState<"off" | "on">("off");
  const branch = chosen ?? branches.value?.branches.find((one) => one.is_default)?.id;
  const run = async () => {
    if (branch === undefined) return branches.problem;
    const settings =
      kind === "follow" && feedback === "on" ? { pg_settings: { hot_standby_feedback: "on" } } : undefined;
    const endpoint = { branch_id: branch, type: "read_only", replica_kind: kind, settings };
    const { value, problem } = await post<{ endpoint: { id: string } }>(
      url`/api/v2/projects/${project}/endpoints`,
      { endpoint },
      CHANGE,
    );
    changed(project);
    if (problem) return problem;
    made(value.endpoint.id);
  };
  return (
    <FormDialog
      title="Create replica"
      action="Create replica"
      failure="The replica was not created"
      run={run}
      close={close}
    >
      <Loaded got={branches} what="The branches">
        {({ branches }) => (
          <Select
            label="Branch"
            value={branch ?? ""}
            options={branches.map((one) => ({ value: one.id, name: one.name }))}
            onChange={setChosen}
          />
        )}
      </Loaded>
      <Select label="Type" value={kind} options={KINDS} onChange={setKind} />
      {kind === "follow" && (
        <Select label="Long queries" value={feedback} options={LONG_QUERIES} onChange={setFeedback} />
      )}
      {isLocal && (
        <p class="muted">
          Replicas are reached through the proxy, which asks for a password. If the owner of the database has none, it
          gets one now.
        </p>
      )}
    </FormDialog>
  );
}

export function Connect({ project, id, close }: Props & { id: string }) {
  const [answer, setAnswer] = useState<Answer<{ branch: string; connection_string: string }>>();
  const ask = async () =>
    setAnswer(await post(url`/ogel/v1/projects/${project}/replicas/${id}/reach`, undefined, { ...CHANGE, ...SAFE }));
  useEffect(() => void ask(), [project, id]);
  const reached = answer?.value;
  return (
    <Dialog title={`Connect to ${id}`} close={close}>
      <div>
        {answer?.problem && (
          <Failure what="The connection string cannot be shown" problem={answer.problem} retry={ask} />
        )}
        {!answer && <p class="muted">Loading…</p>}
        {reached && (
          <>
            <p>
              All roles and databases of <bdi>{reached.branch}</bdi> are there, with the same passwords. A client that
              connects wakes the replica only.
            </p>
            <Code
              name="Connection string"
              text={reached.connection_string}
              covered={cover(reached.connection_string)}
            />
          </>
        )}
        <footer>
          <button type="button" class="button primary" onClick={close}>
            Done
          </button>
        </footer>
      </div>
    </Dialog>
  );
}

export function Delete({ project, id, close }: Props & { id: string }) {
  const run = async () => {
    const { problem } = await remove(url`/api/v2/projects/${project}/endpoints/${id}`, CHANGE);
    changed(project);
    if (!problem) toast(`Replica ${id} was deleted`);
    return problem;
  };
  return (
    <Confirm title="Delete replica?" action="Delete replica" run={run} close={close}>
      <p>
        Clients of <strong>{id}</strong> are disconnected, and its connection string stops working. No data is lost.
      </p>
    </Confirm>
  );
}
