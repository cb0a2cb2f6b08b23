import { useState } from "preact/hooks";
import { useGet } from "../data";
import { Code } from "../parts/connection";
import { Dialog } from "../parts/dialog";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { RowActions } from "../parts/row-actions";
import { Search } from "../parts/search";
import { type Column, Table } from "../parts/table";
import { Clock } from "../parts/time";
import { place, setQuery } from "../router";
import type { AuditEntry, AuditLog } from "../types";
import { Filter } from "./log/filter";

const EVERY_S = 15;

export default function Audit() {
  const { query } = place.value;
  const filters = new URLSearchParams(
    [...query].filter(([name]) => ["project", "key", "refused"].includes(name)),
  ).toString();
  return (
    <div class="stack">
      <header class="head">
        <div>
          <h1>Audit log</h1>
          <p class="muted">Changes, password reads and refused requests. SQL statements are not recorded.</p>
        </div>
      </header>
      <div class="row">
        <Filter project={query.get("project") ?? ""} />
        <Search
          label="Only this key"
          placeholder="Name or id of a key"
          value={query.get("key") ?? ""}
          onInput={(text) => setQuery("key", text)}
        />
        <label class="row">
          <input
            type="checkbox"
            checked={query.has("refused")}
            onChange={(event) => setQuery("refused", event.currentTarget.checked ? "true" : "")}
          />
          Only refused
        </label>
      </div>
      <Entries key={filters} filters={filters} />
    </div>
  );
}

const pairs = (values: Record<string, string>) => Object.entries(values).map(([name, value]) => `${name}=${value}`);

/** The route without the prefixes that the line below repeats. */
const shorten = (action: string) =>
  action.replace(/\/(api\/v2|ogel\/v1)\/(projects\/\{project\}\/)?/, "").replace(/\/\{\w+\}/g, "");

function Request({ action, object, details }: AuditEntry) {
  return (
    <>
      {shorten(action)}
      <p class="small muted cut">
        <bdi>{[...pairs(object), ...pairs(details)].join(" ")}</bdi>
      </p>
    </>
  );
}

function Entries({ filters }: { filters: string }) {
  const [after, setAfter] = useState<string>();
  const [shown, show] = useState<AuditEntry>();
  const got = useGet<AuditLog>(`/ogel/v1/audit?${filters}${after ? `&after=${after}` : ""}`, EVERY_S);
  const columns: Column<AuditEntry>[] = [
    { name: "When", width: "132px", isWide: true, cell: ({ at }) => <Clock at={at} /> },
    {
      name: "Key",
      width: "minmax(72px, 1fr)",
      cell: ({ key, at }) => (
        <>
          {key ? <bdi>{key}</bdi> : <span class="muted">none</span>}
          <span class="narrow small muted">
            <Clock at={at} />
          </span>
        </>
      ),
    },
    { name: "Address", width: "120px", isWide: true, cell: ({ address }) => address ?? "several" },
    { name: "Request", width: "minmax(0, 5fr)", cell: Request },
    { name: "Outcome", width: "84px", cell: ({ outcome }) => outcome },
    { name: "Count", width: "56px", isWide: true, isNumber: true, cell: ({ count }) => count },
    {
      name: "Details",
      width: "64px",
      isNumber: true,
      cell: (entry) => (
        <RowActions>
          <button type="button" class="button quiet" aria-label={`Show entry ${entry.id}`} onClick={() => show(entry)}>
            Show
          </button>
        </RowActions>
      ),
    },
  ];
  return (
    <Loaded got={got} what="The audit log">
      {({ entries, next }) => (
        <>
          {entries.length > 0 ? (
            <Table label="Audit log" rows={entries} columns={columns} rowKey={({ id }) => String(id)} rowHeight={52} />
          ) : (
            <Empty title="No matching entries">Enter the full name or ID of a project or key.</Empty>
          )}
          <div class="row">
            <button type="button" class="button" disabled={!after} onClick={() => setAfter(undefined)}>
              Newest
            </button>
            <button type="button" class="button" disabled={!next} onClick={() => setAfter(next)}>
              Older
            </button>
          </div>
          {shown && (
            <Dialog title={`Entry ${shown.id}`} close={() => show(undefined)}>
              <div>
                <Code name="JSON" text={JSON.stringify(shown, undefined, 2)} />
              </div>
            </Dialog>
          )}
        </>
      )}
    </Loaded>
  );
}
