import { addressWith } from "../../parts/address";
import { bytes } from "../../parts/amounts";
import type { Database } from "../../parts/database";
import { Loaded } from "../../parts/failure";
import { Tabs } from "../../parts/tabs";
import { useQuery } from "../../parts/use-query";
import { place, setQuery } from "../../router";
import { KIND, type Relation, readStructure, structureOf } from "./catalog";
import { Rows } from "./rows-view";
import { StructureView } from "./structure-view";

interface OneTableProps {
  database: Database;
  schema: string;
  name: string;
}

const VIEWS = [
  { id: "rows", name: "Rows" },
  { id: "structure", name: "Structure" },
] as const;

export function OneTable({ database, schema, name }: OneTableProps) {
  const got = useQuery(database, structureOf(schema, name), readStructure, { isKept: false });
  const shown = place.value.query.get("view") === "structure" ? "structure" : "rows";
  return (
    <section class="one-table">
      <header>
        <a href={addressWith({ schema: undefined, table: undefined, view: undefined })}>All tables</a>
        <h2>
          {schema !== "public" && (
            <span class="muted">
              <bdi>{schema}</bdi>.
            </span>
          )}
          <bdi>{name}</bdi>
        </h2>
        {got.value && <p class="muted">{about(got.value.relation)}</p>}
      </header>
      <Loaded got={got} what="The table">
        {(structure) => (
          <Tabs label="View" tabs={VIEWS} shown={shown} show={(view) => setQuery("view", view === "rows" ? "" : view)}>
            {shown === "rows" ? <Rows key={structure.version} database={database} structure={structure} reloadStructure={got.reload} /> : <StructureView {...structure} />}
          </Tabs>
        )}
      </Loaded>
    </section>
  );
}

function about({ kind, rows, bytes: size, comment }: Relation): string {
  const parts = [KIND[kind], rows !== undefined && `about ${rows.toLocaleString("en")} ${rows === 1 ? "row" : "rows"}`, size !== undefined && `${bytes(size)} with its indexes`];
  const said = parts.filter(Boolean).join(", ");
  return said[0]!.toUpperCase() + said.slice(1) + (comment ? `. ${comment}` : "");
}
