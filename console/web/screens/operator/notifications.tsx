import { useState } from "preact/hooks";
import { type Problem, post, url } from "../../api";
import { refresh, useGet } from "../../data";
import { Empty } from "../../parts/empty";
import { Failure, Loaded } from "../../parts/failure";
import { RowActions } from "../../parts/row-actions";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import { toast } from "../../parts/toast";
import type { Destination, DestinationTest } from "../../types";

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

/** The destinations of notifications. `ogel notify` changes them. */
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
      width: "100px",
      isNumber: true,
      cell: (one) =>
        one.enabled && (
          <RowActions>
            <button
              type="button"
              class="button quiet"
              aria-label={`Send test to ${one.name}`}
              disabled={testing}
              onClick={() => test(one)}
            >
              Send test
            </button>
          </RowActions>
        ),
    },
  ];
  return (
    <section class="stack operator-part" aria-label="Notifications">
      <h2>Notifications</h2>
      {problem && <Failure what="Could not deliver the test message" problem={problem} />}
      <Loaded got={got} what="The destinations">
        {({ destinations }) =>
          destinations.length > 0 ? (
            <Table label="Destinations" rows={destinations} columns={columns} rowKey={(one) => String(one.id)} />
          ) : (
            <Empty title="No destinations">
              To be notified of failures by webhook, chat or e-mail, run <code>ogel notify add</code>.
            </Empty>
          )
        }
      </Loaded>
    </section>
  );
}
