import { url } from "../api";
import { isOnCall } from "../permissions";
import { go, place, setQuery } from "../router";
import { addTab } from "../screens/sql/tabs";
import type { RedactedStatement } from "../types";
import { addressWith } from "./address";
import { WholeCell } from "./cell";
import type { Column } from "./table";

interface Row {
  statement: RedactedStatement;
  database: string;
}

const idOf = ({ statement, database }: Row) => `${database}:${statement.query_id ?? statement.text.slice(0, 200)}`;

/** The address that opens a row's statement. */
export const statementHref = (row: Row) => addressWith({ statement: idOf(row) });

export const STATEMENT_COLUMN: Column<Row> = {
  name: "Statement",
  width: "minmax(0, 1fr)",
  cell: ({ statement }) => <code>{statement.text.slice(0, 300)}</code>,
};

/** The statement of the activity history that the address names. */
export function PastStatement({ project, branch, rows }: { project: string; branch: string; rows: readonly Row[] }) {
  const row = rows.find((one) => idOf(one) === place.value.query.get("statement"));
  if (!row) return null;
  const { text, query_id } = row.statement;
  const open = () => {
    const tab = addTab(project, text, { branch, database: row.database || undefined });
    go(url`/projects/${project}/sql?tab=${tab.id}`);
  };
  return (
    <WholeCell
      name="Statement"
      type="SQL"
      cell={text}
      load={async () => ({ value: text })}
      close={() => setQuery("statement", "")}
    >
      <p>
        The history keeps no values, so <em>Explain</em> shows a generic plan. {query_id && `Query ID: ${query_id}`}
      </p>
      {!isOnCall() && (
        <footer>
          <button type="button" class="button primary" onClick={open}>
            Open in SQL
          </button>
        </footer>
      )}
    </WholeCell>
  );
}
