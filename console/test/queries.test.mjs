import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { startConsole } from "./console.mjs";
import { withDatabase } from "./sql-database.mjs";

const console = startConsole();
const database = withDatabase(console);

const path = () => `/projects/${database.project}/queries`;

test("a database that sleeps is not woken", async () => {
  const page = await console.open(`/projects/${database.asleep}/queries`);
  await page.getByRole("button", { name: "Connect and show its queries" }).waitFor();
  await page.waitForLoadState("networkidle");
  assert.equal((await console.fixture(`/ogel/v1/overview?project=${database.asleep}`)).projects[0].state, "asleep");
});

test("the extension is made by a press; then the same statements count as one, and open in SQL whole", async () => {
  const page = await console.open(path());
  await page.getByRole("button", { name: "Create extension" }).click();
  await page.getByRole("grid", { name: "Queries" }).waitFor();
  const long = `SELECT ${Array.from({ length: 300 }, (_, at) => `id AS column_${at}`).join(", ")} FROM orders WHERE id =`;
  for (const id of [1, 2, 3]) await database.run(`${long} ${id}`);
  await page.getByRole("button", { name: "Refresh" }).last().click();
  await page.getByRole("searchbox", { name: "Search queries" }).fill("column_7,");
  const row = page.getByRole("row", { name: /column_7/ });
  await row.getByRole("gridcell", { name: "3", exact: true }).first().waitFor();
  await row.getByRole("link").click();
  await page.getByRole("button", { name: "Open in SQL" }).click();
  await page.getByRole("textbox", { name: "SQL" }).getByText("FROM orders WHERE id = $1").waitFor();
});

test("the console's own questions are left out, unless somebody wants them", async () => {
  await database.run("CREATE EXTENSION IF NOT EXISTS pg_stat_statements; SELECT count(*) AS of_a_program FROM orders");
  const tables = await console.open(`/projects/${database.project}/tables?schema=public&table=orders`);
  await tables.getByText("200 rows so far").waitFor();
  const page = await console.open(path());
  const list = page.getByRole("grid", { name: "Queries" });
  await page.getByRole("searchbox", { name: "Search queries" }).fill("orders");
  await list.getByRole("row", { name: /of_a_program/ }).waitFor();
  assert.equal(await list.getByRole("row", { name: /ogel_row/ }).count(), 0);
  await page.getByLabel("Include OgelBase's own").check();
  await list.getByRole("row", { name: /ogel_row/ }).first().waitFor();
});

test("the statements of an undo are left out, and similar ones of an application are not", async () => {
  // The most expensive entries of pg_stat_statements after two undos on PostgreSQL 18.
  const internal = JSON.parse(await readFile(new URL("undo-statements.json", import.meta.url)));
  const others = ["SELECT json_build_object($1, id) FROM plan_1", "INSERT INTO pg_temp.plans TABLE plan_1", "SELECT set_config($1, $2, $3)"];
  const values = [...internal, ...others].map((text, at) => `(${at}, $q$${text}$q$)`).join();
  await database.run(`CREATE EXTENSION IF NOT EXISTS pg_stat_statements;
    CREATE VIEW recorded AS SELECT *, 1 AS calls, 100 - queryid AS total_exec_time, 0 AS rows, 0 AS shared_blks_read, 0 AS shared_blks_hit,
      (SELECT oid FROM pg_database WHERE datname = current_database()) AS dbid FROM (VALUES ${values}) v(queryid, query)`);
  const page = await console.open(path());
  const list = page.getByRole("grid", { name: "Queries" });
  await list.waitFor();
  await page.route("**/run", (route) => route.continue({ postData: route.request().postData().replace("public.pg_stat_statements", "recorded") }));
  await page.getByRole("button", { name: "Refresh" }).last().click();
  await list.getByText(others[1]).waitFor();
  assert.deepEqual(await list.locator("code").allTextContents(), others);
  await page.getByLabel("Include OgelBase's own").check();
  await list.getByText("WITH objects").waitFor();
});

test("what runs is shown and can be cancelled", async () => {
  const page = await console.open(path());
  const item = page.getByRole("listitem").filter({ hasText: "waits for process 4101" });
  await item.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Cancel statement" }).click();
  await item.waitFor({ state: "detached" });
});
