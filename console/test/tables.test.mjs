import assert from "node:assert/strict";
import { test } from "node:test";
import { faults } from "../browser.mjs";
import { startConsole } from "./console.mjs";
import { withDatabase } from "./sql-database.mjs";

const console = startConsole();
const database = withDatabase(console);

const path = (table, more = "") => `/projects/${database.project}/tables?schema=public&table=${encodeURIComponent(table)}${more}`;
const cell = (page, row, column) => page.locator(`[data-at="${row},${column}"]`);

async function change(page, row, column, value) {
  await cell(page, row, column).dblclick();
  await page.locator("dialog textarea:focus").fill(value);
  await page.getByRole("button", { name: "Change", exact: true }).click();
}

async function save(page) {
  await page.getByRole("button", { name: /^Save \d/ }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Save" }).click();
}

test("a database that sleeps is woken by a press only", async () => {
  const page = await console.open(`/projects/${database.asleep}/tables`);
  const wake = page.getByRole("button", { name: "Connect and show its tables" });
  await wake.waitFor();
  await page.waitForLoadState("networkidle");
  const state = async () => (await console.fixture(`/ogel/v1/overview?project=${database.asleep}`)).projects[0].state;
  assert.equal(await state(), "asleep");
  // The database is as slow as this test wants it.
  let wakes;
  const isAwake = new Promise((resolve) => (wakes = resolve));
  await page.route(`**/projects/${database.asleep}/sql`, async (route) => (await isAwake, route.continue()));
  await wake.click();
  await page.getByText("Waking the database").waitFor();
  wakes();
  await page.getByRole("link", { name: "orders", exact: true }).waitFor({ timeout: 30_000 });
  assert.equal(await state(), "awake");
});

for (const [name, table, column, direction] of [
  ["by a column with NULLs, down", "customers", "email", 2],
  ["by a column with equal values", "order_lines", "product", 1],
  ["without a key", "log_lines", undefined, 0],
]) {
  test(`page after page, every row comes once: ${name}`, async () => {
    const page = await console.open(path(table));
    await page.getByText("200 rows so far").waitFor();
    for (let press = 0; press < direction; press++) {
      await page.getByRole("button", { name: column }).click();
      await page.getByText("200 rows so far").waitFor();
    }
    const [[wanted]] = await database.run(`SELECT count(*) FROM ${table}`);
    const more = page.getByRole("button", { name: "More rows" });
    for (let rows = 200; rows < Number(wanted); rows += 200) {
      await more.click();
      await page.getByText(`${Math.min(rows + 200, Number(wanted)).toLocaleString("en")} rows`, { exact: rows + 200 >= Number(wanted) }).waitFor();
    }
    await page.getByRole("grid").focus();
    await page.keyboard.press("Control+a");
    await page.keyboard.press("Control+c");
    const copied = await page.evaluate(() => navigator.clipboard.readText());
    // A value may have a line break; keys and times have none.
    const keys = copied.match(table === "customers" ? /^\d+\t/gm : /^.+$/gm);
    assert.equal(new Set(keys).size, Number(wanted));
  });
}

test("what somebody else has changed meanwhile is not overwritten, and nothing is saved", async () => {
  const page = await console.open(path("customers"));
  await change(page, 0, 1, "mine");
  await change(page, 1, 1, "mine, too");
  await database.run("UPDATE customers SET name = 'theirs' WHERE id = 2");
  await save(page);
  await page.getByText("another session changed or deleted it").waitFor();
  const names = await database.run("SELECT name FROM customers WHERE id IN (1, 2) ORDER BY id");
  assert.deepEqual(names, [["<b>bold</b><script>alert(1)</script>"], ["theirs"]]);
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("button", { name: "Discard" }).click();
  await cell(page, 1, 1).getByText("theirs").waitFor();
  await page.getByRole("button", { name: "Add row" }).click();
  // Only the rows in view are drawn.
  await cell(page, 200, 0).waitFor();
});

test("rows are changed, added and deleted as the SQL says that is shown before", async () => {
  const page = await console.open(path(`we"ird <b>name</b>`));
  page.on("dialog", () => assert.fail("a value ran"));
  await change(page, 0, 2, `O'Neil \\ "x" 👋`);
  await cell(page, 1, 0).click();
  await page.getByRole("button", { name: "Delete row" }).click();
  await page.getByRole("button", { name: "Add row" }).click();
  await change(page, 2, 0, "7");
  await page.getByRole("button", { name: "Save 3 changes" }).click();
  const sql = await page.getByRole("region", { name: "SQL" }).textContent();
  assert.match(sql, /^BEGIN;\nDELETE .*;\nUPDATE .*;\nINSERT .*;\nCOMMIT;$/);
  await page.getByRole("dialog").getByRole("button", { name: "Save" }).click();
  await page.getByText("3 rows were saved").waitFor();
  const rows = await database.run(`SELECT * FROM "we""ird <b>name</b>" ORDER BY 1`);
  assert.deepEqual(rows, [["1", "2026-12-21", `O'Neil \\ "x" 👋`], ["7", null, null]]);
});

test("what was saved can be taken back", async () => {
  await fetch(`${console.url}/api/v2/projects/${database.project}/branches/main`, { method: "PATCH", body: JSON.stringify({ branch: { protected: false } }) });
  await database.run("CREATE TABLE dear (id int PRIMARY KEY); INSERT INTO dear VALUES (1), (2)");
  const page = await console.open(path("dear"));
  await cell(page, 0, 0).click();
  await page.getByRole("button", { name: "Delete row" }).click();
  await save(page);
  await page.getByText("1 row was saved").waitFor();
  await page.getByRole("button", { name: "Revert" }).click();
  await page.getByRole("button", { name: "Undo transaction" }).click();
  await page.getByText(/Reverted by transaction \d+/).waitFor();
  assert.deepEqual(await faults(page), []);
});

test("Enter takes a value as it was typed, and Shift+Enter begins a line", async () => {
  await database.run("CREATE TABLE lamps (id int PRIMARY KEY, title text); INSERT INTO lamps VALUES (1, 'lamp'), (2, 'two')");
  const page = await console.open(path("lamps"));
  const value = page.locator("dialog textarea:focus");
  await cell(page, 0, 1).dblclick();
  await value.fill("Lampe");
  await page.keyboard.press("Enter");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await cell(page, 1, 1).dblclick();
  await value.press("End");
  await page.keyboard.press("Shift+Enter");
  await page.keyboard.type("lines");
  await page.keyboard.press("Enter");
  await save(page);
  await page.getByText("2 rows were saved").waitFor();
  assert.deepEqual(await database.run("SELECT title FROM lamps ORDER BY id"), [["Lampe"], ["two\nlines"]]);
});

test("without a key it says why, and finds rows by their place", async () => {
  await database.run("CREATE TABLE twins (a int); INSERT INTO twins VALUES (1), (1), (1)");
  const page = await console.open(path("twins"));
  await page.getByText("normal editing is disabled").waitFor();
  assert.equal(await page.getByRole("button", { name: "Add row" }).count(), 0);
  await page.getByRole("button", { name: "Edit rows by ctid" }).click();
  await page.getByRole("button", { name: "Add row" }).waitFor();
  await change(page, 1, 0, "2");
  await save(page);
  await page.getByText("1 row was saved").waitFor();
  assert.deepEqual(await database.run("SELECT a, count(*) FROM twins GROUP BY a ORDER BY a"), [["1", "2"], ["2", "1"]]);
});

test("changes that are not saved survive a look at another screen", async () => {
  const page = await console.open(path("orders"));
  await change(page, 0, 4, "a long note");
  await page.getByRole("link", { name: "Queries" }).click();
  await page.getByRole("heading", { name: "Queries", exact: true }).waitFor();
  await page.goBack();
  await cell(page, 0, 4).getByText("a long note").waitFor();
  await page.getByRole("button", { name: "Save 1 change" }).waitFor();
});

test("a search that no index helps waits on a large table, and one by an index does not", async () => {
  const page = await console.open(path("orders"));
  await page.getByText("200 rows so far").waitFor();
  await page.getByRole("button", { name: "ordered_at" }).click();
  await page.waitForFunction(() => document.querySelector('[aria-sort="ascending"]'));
  assert.equal(await page.getByText("PostgreSQL may have to read").count(), 0);
  await page.getByRole("combobox", { name: "Column" }).selectOption("note");
  await page.getByRole("textbox", { name: "Value" }).fill("ring twice");
  await page.keyboard.press("Enter");
  await page.getByText("No index begins with note. PostgreSQL may have to read all its 200,000 rows.").waitFor();
  await page.getByRole("button", { name: "Read them" }).click();
  await cell(page, 199, 4).or(page.getByText("200 rows so far")).first().waitFor();
  await cell(page, 0, 4).getByText("ring twice").waitFor();
});

test("when the commit of a change is not heard, it does not say that nothing was saved", async () => {
  await database.run("CREATE TABLE unheard AS SELECT text 'Zoë' AS name");
  await database.run("ALTER TABLE unheard ADD PRIMARY KEY (name)");
  const page = await console.open(path("unheard"));
  // The control plane gets it, and its answer is lost.
  await page.route("**/run", async (route) => {
    const isLast = route.request().postDataJSON().sql.endsWith("COMMIT");
    if (isLast) await route.fetch();
    await (isLast ? route.abort() : route.continue());
  });
  await change(page, 0, 0, "Zoe");
  await save(page);
  await page.getByRole("dialog").getByText("The outcome is unknown").waitFor();
  assert.deepEqual(await database.run("SELECT name FROM unheard"), [["Zoe"]]);
});

test("a new table is written in SQL, of the same database", async () => {
  const page = await console.open(`/projects/${database.project}/tables?database=analytics`);
  await page.getByRole("button", { name: "Create table" }).click({ timeout: 60_000 });
  await page.getByRole("textbox", { name: "SQL" }).getByText("CREATE TABLE new_table").waitFor();
  await page.getByRole("button", { name: "Run", exact: true }).click();
  await page.getByRole("region", { name: "Results" }).getByText("CREATE TABLE").waitFor();
  await page.goto(`${console.url}/projects/${database.project}/tables?database=analytics&q=new_table`);
  await page.getByRole("link", { name: "new_table" }).waitFor();
});

test("of 2,000 tables the one that is wanted is found", async () => {
  const page = await console.open(`/projects/${database.project}/tables?database=analytics`);
  await page.getByText(/^2,00\d in all/).waitFor({ timeout: 60_000 });
  assert.ok((await page.locator(".table-row").count()) < 100, "only rows in view are drawn");
  await page.getByRole("searchbox", { name: "Search tables" }).fill("report_1999");
  await page.getByRole("link", { name: "report_1999" }).click();
  await page.getByText("No rows").waitFor();
});
