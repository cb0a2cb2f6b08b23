import assert from "node:assert/strict";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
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

test("a CSV file is added whole, or not at all, and an error names its line", async () => {
  await database.run("CREATE TABLE people (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL, born date, paid numeric, note text)");
  const page = await console.open(path("people"));
  const dialog = page.getByRole("dialog", { name: "Import CSV" });
  const add = async (text, encoding = "utf8") => {
    await choose(dialog, "people.csv", Buffer.from(text, encoding));
    await dialog.getByRole("status").waitFor();
    await dialog.getByRole("button", { name: "Import" }).click();
  };
  await page.getByRole("button", { name: "Import CSV" }).click();
  const rows = [`Zoë;2000-02-29;1.234,50;"a ""b"";\n'c' \\"`, `"";;;`, "Jörg;31.12.1999;1.000;", "Ana;01.02.2003;0,5;"];
  await add(["Customers of 2026", "Name;BORN;paid;note;shoe", ...rows, "Eva;2001-02-29;;"].join("\r\n"));
  await dialog.getByText(/^Line 8, born: date\/time field value out of range/).waitFor();
  await dialog.getByText("Left out: shoe").waitFor();
  assert.deepEqual(await database.run("SELECT count(*) FROM people"), [["0"]]);
  await add(["Name;BORN;paid;note", ...rows, ""].join("\r\n"), "latin1");
  await page.getByText("4 rows were added").waitFor();
  const wanted = [["Zoë", "2000-02-29", "1234.50", `a "b";\n'c' \\`], ["", null, null, null], ["Jörg", "1999-12-31", "1000", null], ["Ana", "2003-02-01", "0.5", null]];
  assert.deepEqual(await database.run("SELECT name, born, paid, note FROM people ORDER BY id"), wanted);
});

/** Gives a dialog a file. */
const choose = (dialog, name, buffer) => dialog.locator("input[type=file]").setInputFiles({ name, mimeType: "text/plain", buffer });

test("a CSV file becomes a table, and what can mean two things is asked", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  await choose(dialog, "Orders 2026.csv.gz", gzipSync("id;Ordered at;Sum;Zip code\n1;01.02.2026;1.500;01067\n2;03.02.2026;2.000;10115\n"));
  const press = () => dialog.getByRole("button", { name: "Import", exact: true }).click();
  await dialog.getByLabel("1.500 means").waitFor();
  await press();
  assert.deepEqual(await database.run("SELECT to_regclass('orders_2026')"), [[null]]);
  await dialog.getByLabel("1.500 means").selectOption("1500");
  await dialog.getByLabel("01.02.2026 means").selectOption("1 Feb 2026");
  assert.deepEqual(await faults(page), []);
  await press();
  await page.getByRole("heading", { name: "orders_2026" }).waitFor();
  assert.deepEqual(await database.run("SELECT id, ordered_at, sum, zip_code FROM orders_2026 ORDER BY id"), [["1", "2026-02-01", "1500", "01067"], ["2", "2026-02-03", "2000", "10115"]]);
  await page.getByText("2 rows were added").waitFor();
  await page.getByRole("button", { name: "Revert" }).waitFor();
  // Its rows can be changed: `id` has become the key.
  await page.getByRole("button", { name: "Add row" }).waitFor();
});

const DUMP = `-- PostgreSQL database dump
\\restrict abc
SET client_encoding = 'LATIN1';
SELECT pg_catalog.set_config('search_path', '', false);
CREATE TABLE public.dumped (id integer NOT NULL, name text DEFAULT 'x;''y');
ALTER TABLE public.dumped OWNER TO bob;
COPY public.dumped (id, name) FROM stdin;
1	J\u00f6rg
2	a\\tb
\\.

INSERT INTO public.dumped VALUES (4, E'it\\'s;'); -- the end`;

test("a dump is run whole, without the owners that are not known here, or not at all", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  const add = async (text) => {
    await choose(dialog, "dump.sql", Buffer.from(text, "latin1"));
    await dialog.getByRole("button", { name: "Import", exact: true }).click();
  };
  await add(DUMP.replace("2\t", "two\t"));
  await dialog.getByText('Line 9: id: invalid input syntax for type integer: "two"').waitFor();
  await add(`${DUMP}\n;\nSELECT 1;\nINSERT INTO\n public.nowhere VALUES (1)`);
  await dialog.getByText('Line 16: relation "public.nowhere" does not exist').waitFor();
  assert.deepEqual(await database.run("SELECT to_regclass('dumped')"), [[null]]);
  await add(DUMP);
  await dialog.getByText('Line 6: role "bob" does not exist').waitFor();
  await page.keyboard.press("Escape");
  await page.getByRole("link", { name: "dumped" }).waitFor();
  assert.deepEqual(await database.run("SELECT * FROM dumped ORDER BY id"), [["1", "Jörg"], ["2", "a\tb"], ["4", "it's;"]]);
});

test("ids of a file are kept, the next rows get others, and only rows that are there are counted", async () => {
  await database.run(`CREATE TABLE parts (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text, twice int GENERATED ALWAYS AS (id * 2) STORED);
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN CASE WHEN new.name = 'no' THEN NULL ELSE new END; END $$;
    CREATE TRIGGER keep BEFORE INSERT ON parts FOR EACH ROW EXECUTE FUNCTION keep()`);
  const page = await console.open(path("parts"));
  await page.getByRole("button", { name: "Import CSV" }).click();
  const dialog = page.getByRole("dialog", { name: "Import CSV" });
  await choose(dialog, "parts.csv", Buffer.from("id,name,twice\n7,nut,14\n5,bolt\n9,no,18\n"));
  await dialog.getByRole("button", { name: "Import" }).click();
  // What ends early is confirmed first.
  await dialog.getByText("1 row, the first in line 3, ends before the others do").click();
  await dialog.getByRole("button", { name: "Import" }).click();
  await page.getByText("2 rows were added, and 1 left out by a trigger").waitFor();
  await database.run("INSERT INTO parts (name) VALUES ('new')");
  assert.deepEqual(await database.run("SELECT id, name FROM parts ORDER BY id"), [["5", "bolt"], ["7", "nut"], ["8", "new"]]);
});

test("the line with the names can be chosen, and what looks like a number can stay text", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  await choose(dialog, "people_by_year.csv", Buffer.from("country,2020,2021\nFrance,67,68\nItaly,59,58\n"));
  await dialog.getByText("No line names the columns.").waitFor();
  await dialog.getByText(/^Read as/).click();
  await dialog.getByLabel("Header row").selectOption("Line 1: country, 2020, 2021");
  await dialog.getByLabel("Type of _2021").selectOption("text");
  assert.deepEqual(await faults(page), []);
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  await page.getByRole("heading", { name: "people_by_year" }).waitFor();
  assert.deepEqual(await database.run("SELECT country, _2020 + 1, _2021 || '!' FROM people_by_year"), [["France", "68", "68!"], ["Italy", "60", "58!"]]);
  await page.goto(`${console.url}/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  // Its letters can be chosen where none fit.
  await choose(dialog, "letters.csv", Buffer.concat([Buffer.from("name\nZoë\n"), Buffer.from("Jörg\n", "latin1")]));
  await dialog.getByText("Line 3 has a character that is not UTF-8").waitFor();
  await dialog.getByRole("combobox", { name: "Encoding" }).selectOption("macintosh");
  await dialog.getByText("2 rows").waitFor();
});

test("an imported dump offers Revert, and it holds no locks for long", async () => {
  await fetch(`${console.url}/api/v2/projects/${database.project}/branches/main`, { method: "PATCH", body: JSON.stringify({ branch: { protected: false } }) });
  await database.run("CREATE TABLE live AS SELECT 1 AS a");
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import", exact: true });
  const dump = `SET client_encoding = 'UTF8';
SET idle_in_transaction_session_timeout = 0;
DROP TABLE nowhere;
ALTER TABLE nowhere OWNER TO bob;
DROP TABLE live;
CREATE TABLE live AS SELECT current_setting('idle_in_transaction_session_timeout') AS a;`;
  await choose(dialog, "clean.sql", Buffer.from(`\ufeff${dump}`, "utf16le"));
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  const done = page.getByRole("dialog", { name: "Imported" });
  await done.getByText("2 statements were left out").waitFor();
  assert.deepEqual(await database.run("SELECT a FROM live"), [["5min"]]);
  await done.getByRole("button", { name: "Revert" }).click();
  await page.getByRole("dialog", { name: "Revert this change?" }).getByText("1,234 updated").waitFor();
  assert.deepEqual(await faults(page), []);
  await page.getByRole("button", { name: "Undo transaction" }).click();
  await done.getByText(/Reverted by transaction \d+/).waitFor();
});

test("a row that is too long for the console is named", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  await choose(dialog, "long.csv", Buffer.from(`id,body\n1,short\n2,${"ä".repeat(8_500_000)}\n`));
  await dialog.getByText("2 rows").waitFor();
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  await dialog.getByText("Line 3: this row or statement is longer than the 16 MB that go at once: psql takes it").waitFor();
  assert.deepEqual(await database.run("SELECT to_regclass('long')"), [[null]]);
});

test("an import that is cancelled leaves nothing", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  await choose(dialog, "slow.sql", Buffer.from("CREATE TABLE slow (a int);\nSET work_mem = '1MB';\nSELECT pg_sleep(100);"));
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  await dialog.getByText("Importing: ").waitFor();
  await dialog.getByRole("button", { name: "Cancel" }).click();
  await dialog.getByText("Cancelled: nothing was imported").waitFor();
  assert.deepEqual(await database.run("SELECT to_regclass('slow')"), [[null]]);
});

test("when the end of an import is not heard, it does not say that nothing was imported", async () => {
  const page = await console.open(`/projects/${database.project}/tables`);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  const dialog = page.getByRole("dialog", { name: "Import" });
  await choose(dialog, "unheard.csv", Buffer.from("name\nZoë\n"));
  // The control plane gets it, and its answer is lost.
  await page.route("**/run", async (route) => {
    const isLast = route.request().postDataJSON().sql.endsWith("COMMIT");
    if (isLast) await route.fetch();
    // Too late: it is done.
    if (isLast && (await dialog.isVisible())) await dialog.getByRole("button", { name: "Cancel" }).click();
    await (isLast ? route.abort() : route.continue());
  });
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  await dialog.getByText("The outcome is unknown").waitFor();
  assert.equal(await page.getByText("nothing was added").count(), 0);
  assert.deepEqual(await database.run("SELECT name FROM unheard"), [["Zoë"]]);
  // The same of rows that are changed.
  await database.run("ALTER TABLE unheard ADD PRIMARY KEY (name)");
  await page.goto(`${console.url}${path("unheard")}`);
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
