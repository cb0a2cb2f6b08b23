import { Bytes, bytes, Money } from "../../parts/amounts";
import { Badge } from "../../parts/state";
import { type Column, Table } from "../../parts/table";
import { Ago } from "../../parts/time";
import type { ProjectStorage, StorageMeasurement, StorageUsage } from "../../types";

const size = (name: string, of: (one: ProjectStorage) => number | undefined, isWide = false) => ({
  name,
  width: isWide ? "104px" : "84px",
  isNumber: true,
  isWide,
  cell: (one: ProjectStorage) => <Bytes size={of(one)} />,
});

const total = (one: ProjectStorage) => (one.history_bytes ?? 0) + (one.backup_bytes ?? 0);

/** What each project stores now: its logical size, its history and its backups. */
export function Storage({ storage, currency }: { storage: StorageUsage; currency: string }) {
  const columns: Column<ProjectStorage>[] = [
    {
      name: "Project",
      cell: (one) => (
        <>
          <bdi>{one.project_name}</bdi> {one.is_deleted && <Badge>deleted</Badge>}
        </>
      ),
    },
    size("Logical size", (one) => one.logical_bytes),
    size("History", (one) => one.history_bytes),
    size("Of which WAL", (one) => one.wal_bytes, true),
    size("Backups", (one) => one.backup_bytes),
    {
      name: "Per month",
      width: "88px",
      isNumber: true,
      isWide: true,
      cell: ({ monthly_cost }) =>
        monthly_cost ? <Money amount={monthly_cost} currency={currency} /> : <span class="muted">unknown</span>,
    },
  ];
  const rows = storage.projects.toSorted((a, b) => total(b) - total(a));
  return (
    <section class="stack" aria-label="Stored now">
      <h2>Stored now</h2>
      <p class="muted">
        History is the data and WAL in the object store. The monthly cost of history and backups is an estimate, and is
        not included above.
      </p>
      <Table label="Storage by project" rows={rows} columns={columns} rowKey={(one) => one.project} rowHeight={40} />
      <ul class="muted small">
        <Note name="Logical size" of={storage.logical} />
        <Note name="History" of={storage.history} />
        <Note name="Backups" of={storage.backups} />
      </ul>
    </section>
  );
}

function Note({ name, of: { measured_at, other_bytes, error } }: { name: string; of: StorageMeasurement }) {
  return (
    <li>
      {name}:{" "}
      {measured_at ? (
        <>
          measured <Ago at={measured_at} />
        </>
      ) : (
        "not measured"
      )}
      {other_bytes ? `; a further ${bytes(other_bytes)} belong to no project` : ""}
      {error && `; ${error}`}
    </li>
  );
}
