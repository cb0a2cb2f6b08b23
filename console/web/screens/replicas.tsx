import { useState } from "preact/hooks";
import { url } from "../api";
import { useGet } from "../data";
import type { Params } from "../params";
import { bytes } from "../parts/amounts";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Icon } from "../parts/icon";
import { marked } from "../parts/marked";
import { RowActions } from "../parts/row-actions";
import { StateBadge } from "../parts/state";
import { type Column, Table } from "../parts/table";
import { duration } from "../parts/time";
import { may, onlyIf } from "../permissions";
import type { Replica } from "../types";
import { Connect, Create, Delete } from "./replicas/dialogs";

const EVERY_S = 3;

type Open = { deed: "create" } | { deed: "connect" | "delete"; id: string };

export default function Replicas({ project }: Params) {
  const got = useGet<{ replicas: Replica[] }>(url`/ogel/v1/projects/${project}/replicas`, EVERY_S);
  const [open, setOpen] = useState<Open>();
  const close = () => setOpen(undefined);
  return (
    <div class="stack">
      <div class="head">
        <h1>Replicas</h1>
        <button class="button primary" onClick={() => setOpen({ deed: "create" })} {...onlyIf(may("write"))}>
          <Icon name="plus" /> Create replica
        </button>
      </div>
      <Loaded got={got} what="The replicas">
        {({ replicas }) =>
          replicas.length === 0 ? (
            <Empty title="No replica">A read replica takes queries off the primary. It shares the branch's storage, and is suspended when idle.</Empty>
          ) : (
            <>
              <Table label="Replicas" rows={replicas} columns={columns(setOpen)} rowKey={(one) => one.id} />
              {replicas.map((one) => (
                <Hindrance key={one.id} replica={one} />
              ))}
            </>
          )
        }
      </Loaded>
      {open?.deed === "create" && <Create project={project} made={(id) => setOpen({ deed: "connect", id })} close={close} />}
      {open?.deed === "connect" && <Connect project={project} id={open.id} close={close} />}
      {open?.deed === "delete" && <Delete project={project} id={open.id} close={close} />}
    </div>
  );
}

function columns(open: (wanted: Open) => void): Column<Replica>[] {
  return [
    {
      name: "Replica",
      width: "minmax(0, 3fr)",
      cell: (one) => (
        <>
          <span class="cut">{one.id}</span>
          <span class="narrow small muted cut">
            <bdi>{one.branch}</bdi>: {behind(one)}
          </span>
        </>
      ),
    },
    { name: "Branch", width: "minmax(0, 2fr)", isWide: true, cell: (one) => <bdi>{one.branch}</bdi> },
    { name: "State", width: "130px", isWide: true, cell: (one) => <StateBadge isAwake={one.is_awake} trouble={one.trouble} /> },
    { name: "Lag", width: "minmax(0, 2fr)", isWide: true, cell: behind },
    {
      name: "Actions",
      width: "160px",
      isNumber: true,
      cell: ({ id }) => (
        <RowActions>
          <button class="button quiet" aria-label={`Connect to replica ${id}`} onClick={() => open({ deed: "connect", id })} {...onlyIf(may("write"))}>
            Connect
          </button>
          <button class="button quiet" aria-label={`Delete replica ${id}`} onClick={() => open({ deed: "delete", id })} {...onlyIf(may("write"))}>
            Delete
          </button>
        </RowActions>
      ),
    },
  ];
}

function behind({ kind, is_awake, lag }: Replica): string {
  if (!is_awake) return "current when it wakes";
  if (kind === "moment") return "static, as of its start";
  if (!lag) return "unknown";
  return lag.bytes === 0 ? "none" : `${bytes(lag.bytes)}, ${duration(lag.seconds * 1000)}`;
}

/** What keeps a replica from starting, or from catching up. */
function Hindrance({ replica: { id, trouble, lag } }: { replica: Replica }) {
  if (trouble) {
    return (
      <p class="does-not-start">
        <strong>{id}</strong> does not start: {marked(trouble.reason)}; {marked(trouble.next)}.
      </p>
    );
  }
  if (!lag?.held_by) return null;
  return (
    <p class="replicas-held">
      <strong>{id}</strong> waits for a query before it replays more, and ends it if it takes too long: <code>{lag.held_by}</code>
    </p>
  );
}
