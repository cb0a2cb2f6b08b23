import { useState } from "preact/hooks";
import { consequence, type Problem, post, remove, url } from "../../api";
import { refresh, useGet } from "../../data";
import { Confirm } from "../../parts/dialog";
import { Empty } from "../../parts/empty";
import { Failure, Loaded } from "../../parts/failure";
import { RowActions } from "../../parts/row-actions";
import { Secret } from "../../parts/secret";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import { toast } from "../../parts/toast";
import type { AddedDestination, Destination, DestinationTest } from "../../types";
import { AddDestination } from "./add-destination";

const PATH = "/ogel/v1/notifications/destinations";

function State({ enabled, error, delivered_at }: Destination) {
  if (!enabled) return "Disabled after a restore";
  if (error) return <span title={error}>Failing: {error}</span>;
  if (!delivered_at) return "Enabled";
  return (
    <span>
      Delivered <Ago at={delivered_at} />
    </span>
  );
}

/** The destinations of notifications. */
export function Notifications() {
  const got = useGet<{ destinations: Destination[] }>(PATH, 10);
  const [problem, setProblem] = useState<Problem>();
  const [testing, setTesting] = useState(false);
  const test = async ({ id, name }: Destination) => {
    setTesting(true);
    const { value, problem } = await post<DestinationTest>(`${PATH}${url`/${id}/test`}`, {});
    setTesting(false);
    setProblem(value?.error ? { status: 0, code: "", message: value.error } : problem);
    if (value?.delivered) toast(`Sent a test message to ${name}`);
    refresh(PATH);
  };
  const [isAdding, setIsAdding] = useState(false);
  const [secret, setSecret] = useState<string>();
  const [removed, setRemoved] = useState<Destination>();
  const added = ({ destination, signing_secret }: AddedDestination) => {
    setIsAdding(false);
    setSecret(signing_secret);
    toast(`${destination.name} was added`);
    refresh(PATH);
  };
  const enable = async ({ id, name }: Destination) => {
    const { problem } = await post(PATH + url`/${id}/enable`);
    if (problem) toast(`${consequence(problem, `${name} was not enabled`)}: ${problem.message}`, "problem");
    refresh(PATH);
  };
  const runRemoval = async ({ id, name }: Destination) => {
    const { problem } = await remove(PATH + url`/${id}`);
    if (!problem) toast(`${name} was removed`);
    refresh(PATH);
    return problem;
  };
  const action = (one: Destination, text: string, label: string, run: (one: Destination) => unknown) => (
    <button type="button" class="button quiet" aria-label={label} disabled={testing} onClick={() => run(one)}>
      {text}
    </button>
  );
  const columns: Column<Destination>[] = [
    { name: "Name", width: "minmax(0, 1fr)", cell: (one) => <bdi>{one.name}</bdi> },
    { name: "Type", width: "90px", isWide: true, cell: (one) => one.type },
    {
      name: "Project",
      width: "minmax(0, 1fr)",
      isWide: true,
      cell: (one) => <bdi>{one.project_name ?? one.project ?? "all"}</bdi>,
    },
    { name: "State", width: "minmax(0, 2fr)", cell: State },
    {
      name: "Actions",
      width: "160px",
      isNumber: true,
      cell: (one) => (
        <RowActions>
          {one.enabled
            ? action(one, "Send test", `Send test to ${one.name}`, test)
            : action(one, "Enable", `Enable ${one.name}`, enable)}
          {action(one, "Remove", `Remove ${one.name}`, setRemoved)}
        </RowActions>
      ),
    },
  ];
  return (
    <section class="stack operator-part" aria-label="Notifications">
      <div class="head">
        <h2>Notifications</h2>
        <button type="button" class="button" onClick={() => setIsAdding(true)}>
          Add destination
        </button>
      </div>
      {problem && <Failure what="Could not deliver the test message" problem={problem} />}
      <Loaded got={got} what="The destinations">
        {({ destinations }) =>
          destinations.length > 0 ? (
            <Table label="Destinations" rows={destinations} columns={columns} rowKey={(one) => String(one.id)} />
          ) : (
            <Empty title="No destinations">Add one to be notified of failures by webhook, chat or e-mail.</Empty>
          )
        }
      </Loaded>
      {isAdding && <AddDestination path={PATH} done={added} close={() => setIsAdding(false)} />}
      {secret && (
        <Secret title="Signing secret" name="Signing secret" text={secret} close={() => setSecret(undefined)}>
          <p>The webhook needs it to verify messages. Copy it now: it is never shown again.</p>
        </Secret>
      )}
      {removed && (
        <Confirm
          title="Remove destination?"
          action="Remove destination"
          run={() => runRemoval(removed)}
          close={() => setRemoved(undefined)}
        >
          <p>
            <bdi>{removed.name}</bdi> receives nothing more, and its address is deleted. This cannot be undone.
          </p>
        </Confirm>
      )}
    </section>
  );
}
