import { useState } from "preact/hooks";
import { patch, remove, url } from "../../api";
import { refresh, useGet } from "../../data";
import { Bytes, bytes } from "../../parts/amounts";
import { Confirm } from "../../parts/dialog";
import { Loaded } from "../../parts/failure";
import { RowActions } from "../../parts/row-actions";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import { toast } from "../../parts/toast";
import type { Project, Slot, SlotList } from "../../types";

/** As in libs/api/src/slots.rs. */
const CHANGE = { limitMs: 120_000 };
const EVERY_S = 30;
const STATES = { ok: "Healthy", behind: "Lagging", lost: "Lost" };

export const publishes = (project: Project) => project.settings?.enable_logical_replication === true;

/** The project's switch. */
export function Publishing({ project }: { project: Project }) {
  const [isAsking, setIsAsking] = useState(false);
  const run = async () => {
    const at = url`/api/v2/projects/${project.id}`;
    const { problem } = await patch(at, { project: { settings: { enable_logical_replication: true } } }, CHANGE);
    refresh(at);
    if (!problem) toast("Logical replication is on");
    return problem;
  };
  return (
    <section class="settings-part" aria-label="Logical replication">
      <div>
        <h2>Logical replication</h2>
        <p class="muted">Subscribers and programs such as Debezium read the changes. They stay connected while the compute is suspended.</p>
      </div>
      <div>
        {publishes(project) ? (
          <p>Enabled: owners can create publications and logical slots.</p>
        ) : (
          <button class="button" onClick={() => setIsAsking(true)}>
            Enable
          </button>
        )}
      </div>
      {isAsking && (
        <Confirm title="Enable logical replication?" action="Enable and restart" run={run} close={() => setIsAsking(false)}>
          <p>Computes that run are restarted, which ends open transactions. It cannot be switched off again.</p>
        </Confirm>
      )}
    </section>
  );
}

/** The slots of a branch. Looking wakes nothing. */
export function Slots({ project, branch }: { project: string; branch: string }) {
  const at = url`/ogel/v1/projects/${project}/branches/${branch}/slots`;
  const got = useGet<SlotList>(at, EVERY_S);
  const [dropped, setDropped] = useState<Slot>();
  const columns: Column<Slot>[] = [
    { name: "Slot", width: "minmax(0, 2fr)", cell: (slot) => slot.name },
    { name: "Consumer", width: "minmax(0, 2fr)", isWide: true, cell: (slot) => <bdi>{slot.consumer ?? "not seen yet"}</bdi> },
    { name: "Retained", width: "72px", isNumber: true, isWide: true, cell: (slot) => <Bytes size={slot.held_bytes} /> },
    { name: "State", width: "88px", cell: (slot) => (slot.state === "ok" ? STATES.ok : <strong>{STATES[slot.state]}</strong>) },
    {
      name: "Actions",
      width: "72px",
      isNumber: true,
      cell: (slot) => (
        <RowActions>
          <button class="button quiet" aria-label={`Drop slot ${slot.name}`} onClick={() => setDropped(slot)}>
            Drop
          </button>
        </RowActions>
      ),
    },
  ];
  return (
    <section class="settings-part" aria-label="Replication slots">
      <div>
        <h2>Replication slots</h2>
        <p class="muted">
          A slot keeps the changes that its consumer has not confirmed.
          {got.value?.keep_bytes ? ` Beyond ${bytes(got.value.keep_bytes)} it is lost, and the consumer must resynchronize.` : ""}
        </p>
      </div>
      <Loaded got={got} what="The slots">
        {({ slots, seen_at }) =>
          slots.length === 0 ? (
            <p class="muted">This branch has none. Consumers make their own.</p>
          ) : (
            <div class="stack">
              <Table label="Slots" rows={slots} columns={columns} rowKey={(slot) => slot.name} />
              {seen_at && (
                <p class="small muted">
                  Seen <Ago at={seen_at} />.
                </p>
              )}
            </div>
          )
        }
      </Loaded>
      {dropped && <Drop at={at} slot={dropped} close={() => setDropped(undefined)} />}
    </section>
  );
}

function Drop({ at, slot, close }: { at: string; slot: Slot; close: () => void }) {
  const run = async () => {
    const { problem } = await remove(at + url`/${slot.name}`, CHANGE);
    refresh(at);
    if (!problem) toast(`Slot ${slot.name} was dropped`);
    return problem;
  };
  return (
    <Confirm title="Drop slot?" name={slot.name} action="Drop slot" run={run} close={close}>
      <p>
        The consumer of <strong>{slot.name}</strong> is disconnected, and cannot resume from its position. This wakes the database.
      </p>
    </Confirm>
  );
}
