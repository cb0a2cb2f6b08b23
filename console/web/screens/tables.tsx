import { useState } from "preact/hooks";
import { url } from "../api";
import type { Params } from "../params";
import { addressWith } from "../parts/address";
import { Bytes } from "../parts/amounts";
import { Asleep } from "../parts/asleep";
import { useSelectedBranch } from "../parts/branches";
import { ChooseDatabase, useAwake } from "../parts/choose-database";
import { type Database, useDatabase } from "../parts/database";
import { Empty } from "../parts/empty";
import { Loaded } from "../parts/failure";
import { Icon } from "../parts/icon";
import { PasswordPrompt } from "../parts/password";
import { Search } from "../parts/search";
import { Badge } from "../parts/state";
import { type Column, Table } from "../parts/table";
import { may, mayWriteData, onlyIf } from "../permissions";
import { go, place, setQuery } from "../router";
import { addTab } from "./sql/tabs";
import { Import } from "./tables/import/dialog";
import { KIND, type Relation } from "./tables/catalog";
import { type Last, keepLast, keyOfTable } from "./tables/last-change";
import { OneTable } from "./tables/one-table";
import { TableList, useRelations } from "./tables/table-list";

export default function Tables({ project }: Params) {
  const { query } = place.value;
  const [branch, database] = [useSelectedBranch(project), query.get("database") ?? undefined];
  const [schema, name] = [query.get("schema"), query.get("table")];
  const isReady = useAwake(project, branch);
  const at = JSON.stringify([branch, database]);
  // From then on it is only asked for what somebody presses.
  const [asked, setAsked] = useState<string>();
  if (isReady && asked !== at) setAsked(at);
  const to = useDatabase(project, { branch, database });
  return (
    <div class="stack tables">
      <header class="head">
        <div>
          <h1>Tables</h1>
          <p class="muted">Browsing tables keeps the compute running.</p>
        </div>
        <ChooseDatabase
          project={project}
          place={{ branch, database }}
          onChange={({ database }) => go(addressWith({ database, schema: undefined, table: undefined }), { replace: true })}
        />
      </header>
      {asked !== at ? (
        isReady === false && <Asleep what="its tables" wake={() => setAsked(at)} />
      ) : schema !== null && name !== null ? (
        <div class="table-browser">
          <OneTable key={`${at}${schema}.${name}`} database={to} schema={schema} name={name} />
          <TableList database={to} schema={schema} name={name} />
        </div>
      ) : (
        <List project={project} database={to} isWaking={isReady === false} />
      )}
      <PasswordPrompt />
    </div>
  );
}

const orders = {
  name: () => 0,
  rows: (a, b) => (b.rows ?? 0) - (a.rows ?? 0),
  size: (a, b) => (b.bytes ?? 0) - (a.bytes ?? 0),
} satisfies Record<string, (a: Relation, b: Relation) => number>;

type Order = keyof typeof orders;

/** Where a table is written: its columns are typed quicker than clicked together. */
const NEW_TABLE = `CREATE TABLE new_table (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  name text NOT NULL,
  created_at timestamptz NOT NULL DEFAULT now()
);
`;

interface ListProps {
  project: string;
  database: Database;
  isWaking: boolean;
}

function List({ project, database, isWaking }: ListProps) {
  const got = useRelations(database);
  const { query } = place.value;
  const wanted = (query.get("q") ?? "").trim().toLowerCase();
  const chosen = query.get("sort") ?? "";
  const write = () => {
    const { branch, database: name } = database.wanted;
    go(url`/projects/${project}/sql?tab=${addTab(project, NEW_TABLE, { branch, database: name }).id}`);
  };
  const [isImporting, setIsImporting] = useState(false);
  const create = (
    <span class="row">
      <button class="button" onClick={write} {...onlyIf(mayWriteData())}>
        <Icon name="plus" /> Create table
      </button>
      <button class="button" onClick={() => setIsImporting(true)} {...onlyIf(may("write"))}>
        Import
      </button>
    </span>
  );
  const imported = (table?: Pick<Relation, "schema" | "name">, last?: Last) => {
    setIsImporting(false);
    void got.reload();
    if (!table || !last) return;
    keepLast(keyOfTable(database, table), last);
    go(addressWith({ schema: table.schema, table: table.name, q: undefined, sort: undefined }));
  };
  const sorted: Order = chosen in orders ? (chosen as Order) : "name";
  return (
    <Loaded got={got} what="The tables" isWaking={isWaking}>
      {(all) => {
        const dialog = isImporting && <Import database={database} relations={all} done={imported} close={() => setIsImporting(false)} />;
        if (all.length === 0) {
          return (
            <>
              <Empty title="No table yet" action={create}>
                Create one with SQL, or import a CSV file or a dump.
              </Empty>
              {dialog}
            </>
          );
        }
        const shown = all.filter(({ schema, name }) => `${schema}.${name}`.toLowerCase().includes(wanted)).sort(orders[sorted]);
        return (
          <>
            <div class="row">
              <Search label="Search tables" placeholder="Schema or table" value={query.get("q") ?? ""} onInput={(text) => setQuery("q", text)} />
              <span class="muted">
                {shown.length < all.length && `${shown.length.toLocaleString("en")} of `}
                {all.length.toLocaleString("en")} in all
              </span>
              {create}
            </div>
            {shown.length > 0 ? (
              <Table
                label="Tables"
                rows={shown}
                columns={columns(sorted)}
                rowKey={({ schema, name }) => JSON.stringify([schema, name])}
                href={({ schema, name }) => addressWith({ schema, table: name, q: undefined, sort: undefined })}
                rowHeight={40}
              />
            ) : (
              <Empty title="No matching tables">Names of schemas and tables are searched.</Empty>
            )}
            {dialog}
          </>
        );
      }}
    </Loaded>
  );
}

function columns(sorted: Order): Column<Relation>[] {
  const sort = (by: Order) => ({
    sort: () => setQuery("sort", by === "name" ? "" : by),
    sorted: sorted === by ? (by === "name" ? ("ascending" as const) : ("descending" as const)) : undefined,
  });
  return [
    {
      name: "Table",
      width: "minmax(0, 3fr)",
      cell: ({ schema, name, kind }) => (
        <>
          {schema !== "public" && (
            <span class="muted">
              <bdi>{schema}</bdi>.
            </span>
          )}
          <bdi>{name}</bdi> {kind !== "r" && <Badge>{KIND[kind]}</Badge>}
        </>
      ),
      ...sort("name"),
    },
    { name: "Comment", width: "minmax(0, 3fr)", isWide: true, cell: ({ comment }) => <span class="muted">{comment}</span> },
    { name: "Rows (est.)", width: "100px", isNumber: true, cell: ({ rows }) => (rows === undefined ? <span class="muted">–</span> : rows.toLocaleString("en")), ...sort("rows") },
    { name: "Size", width: "80px", isWide: true, isNumber: true, cell: ({ bytes }) => (bytes === undefined ? <span class="muted">–</span> : <Bytes size={bytes} />), ...sort("size") },
  ];
}
