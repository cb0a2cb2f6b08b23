import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { faults } from "../browser.mjs";
import { copied, startConsole } from "./console.mjs";
import { withDatabase } from "./sql-database.mjs";

const console = startConsole();
const database = withDatabase(console);

const path = () => `/projects/${database.project}/sql`;
const editor = (page) => page.getByRole("textbox", { name: "SQL" });
const shown = (page) => page.getByRole("region", { name: "Results" });

async function write(page, sql) {
  await editor(page).click();
  await page.keyboard.press("Control+a");
  await page.keyboard.press("Delete");
  await page.keyboard.insertText(sql);
}

async function run(page, sql, key = "Control+Shift+Enter") {
  await write(page, sql);
  await page.keyboard.press(key);
}

test("an error is underlined where it is, also behind emoji", async () => {
  const page = await console.open(path());
  await run(page, "SELECT 1;\nSELECT '👩‍🔬👋', nme FROM customers");
  await shown(page).getByText("SQLSTATE 42703").waitFor();
  assert.equal(await page.locator(".cm-fault").textContent(), "nme");
  assert.match(await shown(page).textContent(), /Perhaps you meant to reference the column "customers.name"/);
});

test("the statement at the cursor runs, or what is selected", async () => {
  const page = await console.open(path());
  await run(page, "SELECT 'first';\n\nSELECT 'second; still'", "Control+Enter");
  await shown(page).getByText("second; still").waitFor();
  assert.equal(await shown(page).getByRole("grid").count(), 1);
  await page.keyboard.press("Control+Home");
  await page.keyboard.press("Control+Enter");
  await shown(page).getByRole("gridcell", { name: "first" }).waitFor();
});

test("an open transaction is shown, survives another screen, and can be taken back", async () => {
  const page = await console.open(path());
  await run(page, "BEGIN; DELETE FROM log_lines");
  const open = page.getByRole("region", { name: "Open transaction" });
  await open.waitFor();
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByRole("heading", { name: "Branches", exact: true }).waitFor();
  await page.getByRole("link", { name: "SQL", exact: true }).click();
  await open.getByRole("button", { name: "Roll back" }).click();
  await open.waitFor({ state: "detached" });
  assert.deepEqual(await database.run("SELECT count(*) FROM log_lines"), [["2500"]]);
});

test("explaining a statement measures it, and changes nothing", async () => {
  const page = await console.open(path());
  await write(page, "DELETE FROM order_lines WHERE order_id < 100");
  await page.getByRole("button", { name: "Explain" }).click();
  await page.getByText("own part of the time").waitFor();
  assert.match(await shown(page).textContent(), /\d+ %Delete on order_lines.*Index Scan|Bitmap Heap Scan|Seq Scan/);
  assert.deepEqual(await database.run("SELECT count(*) FROM order_lines"), [["9000"]]);
  assert.equal(await page.getByRole("region", { name: "Open transaction" }).count(), 0);
});

test("a statement with parameters gets its generic plan", async () => {
  const page = await console.open(path());
  await write(page, "SELECT * FROM orders WHERE id = $1");
  await page.getByRole("button", { name: "Explain" }).click();
  await shown(page).getByText("Index Scan").waitFor();
});

test("the role that is shown is the default role of the database, and not its owner", async () => {
  const page = await console.open(path());
  const role = page.getByRole("combobox", { name: "Role" });
  await page.getByRole("combobox", { name: "Database" }).selectOption("analytics");
  await role.getByRole("option", { name: "reader" }).waitFor({ state: "attached" });
  assert.equal(await role.inputValue(), "reader");
});

test("a word is finished as it is meant, and Enter after a whole one begins a line", async () => {
  const page = await console.open(path());
  const offered = page.locator(".cm-tooltip-autocomplete li[aria-selected]");
  const lines = () => page.locator(".cm-line").allTextContents();
  await write(page, "");
  await page.keyboard.type("sel");
  // For a moment after it has opened, the list takes no key.
  await offered.getByText("SELECT").click();
  await page.keyboard.type(" 1");
  assert.deepEqual(await lines(), ["SELECT 1"]);
  await page.keyboard.press("Enter");
  await page.keyboard.type("from");
  await offered.waitFor({ state: "detached" });
  await page.keyboard.press("Enter");
  await page.keyboard.type("x");
  assert.deepEqual(await lines(), ["SELECT 1", "from", "x"]);
});

test("tables stand beside the editor, and are written at the cursor", async () => {
  const page = await console.open(path());
  await run(page, "SELECT 1");
  const tables = page.getByRole("region", { name: "Tables" });
  await tables.getByLabel("Search tables").fill("warehouse");
  await tables.getByRole("button", { name: "Columns of warehouse.stock" }).click();
  await write(page, "SELECT  FROM ");
  await tables.getByRole("button", { name: "warehouse.stock", exact: true }).click();
  for (let key = 0; key < " FROM warehouse.stock".length; key++) await page.keyboard.press("ArrowLeft");
  await tables.getByRole("button", { name: /^amount/ }).click();
  await editor(page).getByText("SELECT amount FROM warehouse.stock").waitFor();
  assert.deepEqual(await faults(page), []);
});

test("what would change every row is asked about, unless it can be rolled back", async () => {
  await database.run("CREATE TABLE precious AS SELECT 1 AS a");
  const page = await console.open(path());
  const dialog = page.getByRole("dialog", { name: "Change every row?" });
  await run(page, "SELECT 'where'; DELETE FROM precious -- where is it?");
  await dialog.getByText("DELETE FROM precious").waitFor();
  await page.keyboard.press("Escape");
  await dialog.waitFor({ state: "detached" });
  assert.deepEqual(await database.run("SELECT a FROM precious"), [["1"]]);
  await run(page, "BEGIN; UPDATE precious SET a = 2; ROLLBACK; DELETE FROM precious WHERE a = 3");
  await shown(page).getByText("DELETE 0").waitFor();
  await shown(page).getByText(/^4 statements, .* together$/).waitFor();
  assert.doesNotMatch(await shown(page).textContent(), /UPDATE 1, /);
  await run(page, "SELECT a FROM precious FOR UPDATE; UPDATE precious SET a = (SELECT max(a) + 3 FROM precious WHERE a > 0)");
  await dialog.getByRole("button", { name: "Run it" }).click();
  await shown(page).getByText("UPDATE 1").waitFor();
  assert.deepEqual(await database.run("SELECT a FROM precious"), [["4"]]);
});

test("a destructive statement is reverted by undoing its transaction", async () => {
  await database.run("CREATE TABLE parcels AS SELECT n FROM generate_series(1, 3) n");
  const page = await console.open(path());
  const sent = [];
  page.on("request", (request) => request.url().endsWith("/undo") && sent.push(request.postDataJSON()));
  const button = page.getByRole("button", { name: "Revert" });
  await run(page, "DELETE FROM parcels WHERE n > 5");
  await shown(page).getByText("DELETE 0").waitFor();
  assert.equal(await button.count(), 0);
  await run(page, "INSERT INTO parcels VALUES (4); DELETE FROM parcels WHERE n = 1 -- and no more");
  await shown(page).getByText("DELETE 1").waitFor();
  assert.equal(await shown(page).getByRole("grid").count(), 0, "what the console asks is not shown");
  await button.click();
  const dialog = page.getByRole("dialog", { name: "Revert this change?" });
  await dialog.getByText("1,234 updated").waitFor();
  assert.deepEqual(await faults(page), []);
  await dialog.getByRole("button", { name: "Undo transaction" }).click();
  await page.getByRole("status").getByText("Reverted by transaction 900001.").waitFor();
  const [[xmin]] = await database.run("SELECT xmin FROM parcels WHERE n = 4");
  assert.deepEqual(sent.map(({ xid, dry_run }) => [xid, dry_run]), [[Number(xmin), true], [Number(xmin), false]]);
  await page.getByRole("button", { name: "Undo the revert" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Undo transaction" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal(sent.at(-1).xid, 900001);
  await run(page, "TRUNCATE parcels; SELECT 'and more'");
  await shown(page).getByRole("gridcell", { name: "and more" }).waitFor();
  await button.waitFor();
  await run(page, "BEGIN; INSERT INTO parcels VALUES (7)");
  await page.getByRole("button", { name: "Commit" }).click();
  await shown(page).getByText("COMMIT").waitFor();
  await button.waitFor();
  await run(page, "DELETE FROM parcels WHERE n = (SELECT 1 / 0");
  assert.doesNotMatch(await shown(page).getByRole("alert").textContent(), /ogel_mark/);
});

test("what was run on one branch is taken back there, and read there, whatever is chosen since", async () => {
  await database.run("CREATE TABLE crates AS SELECT n FROM generate_series(1, 3) n");
  await fetch(`${console.url}/api/v2/projects/${database.project}/branches/main`, { method: "PATCH", body: JSON.stringify({ branch: { protected: false } }) });
  await fetch(`${console.url}/api/v2/projects/${database.project}/branches`, { method: "POST", body: JSON.stringify({ branch: { name: "elsewhere" } }) });
  const { branches } = await console.fixture(`/ogel/v1/projects/${database.project}/branches`);
  const other = branches.find((branch) => !branch.is_default);
  const page = await console.open(path());
  const asked = [];
  page.on("request", (request) => request.url().endsWith("/sql") && asked.push(request.postDataJSON().branch));
  await run(page, "SELECT repeat('long ', 400) AS body; DELETE FROM crates WHERE n = 1");
  await shown(page).getByText("DELETE 1").waitFor();
  await page.getByLabel("Branch").selectOption(other.id);
  await shown(page).getByText("From the branch main,").waitFor();
  asked.length = 0;
  await page.locator('[data-at="0,0"]').dblclick();
  await page.getByText("text, 2,000 characters").waitFor();
  await page.keyboard.press("Escape");
  const sent = page.waitForRequest((request) => request.url().endsWith("/undo"));
  await page.getByRole("button", { name: "Revert" }).click();
  assert.ok((await sent).url().endsWith(`/branches/${branches.find((branch) => branch.is_default).id}/undo`));
  assert.deepEqual(asked, [], "the branch that is selected now is not asked");
});

test("what relies on settings that are gone with their connection is not run before that was read", async () => {
  await database.run("CREATE SCHEMA staging; CREATE TABLE staging.boxes AS SELECT 1 AS n; CREATE TABLE boxes AS SELECT 2 AS n");
  const page = await console.open(path());
  const sent = [];
  await page.route("**/ogel/v1/sql/*/run", async (route) => {
    const { sql, same_connection } = route.request().postDataJSON();
    if (/staging|boxes/.test(sql)) sent.push([same_connection === true, route.request().url().replace(/\/run$/, "")]);
    await route.continue();
  });
  await run(page, "SET search_path = staging");
  await shown(page).getByText("SET", { exact: false }).waitFor();
  await run(page, "SELECT n FROM boxes");
  await shown(page).getByRole("gridcell", { name: "1" }).waitFor();
  assert.deepEqual(sent.map(([isSame]) => isSame), [false, true]);
  // As it is after a night, or when the control plane was started anew.
  await fetch(sent[0][1], { method: "DELETE" });
  await run(page, "TRUNCATE boxes");
  await shown(page).getByText("Nothing was run").waitFor();
  assert.deepEqual(await database.run("SELECT n FROM public.boxes"), [["2"]]);
  await run(page, "SELECT n FROM boxes");
  await shown(page).getByRole("gridcell", { name: "2" }).waitFor();
});

test("the past that is offered is one that a young project has", async () => {
  const page = await console.open(path());
  const created = Date.now() - 60_000;
  await page.route(`**/api/v2/projects/${database.project}`, async (route) => {
    const answer = await (await route.fetch()).json();
    await route.fulfill({ json: { project: { ...answer.project, created_at: new Date(created).toISOString() } } });
  });
  const answered = page.waitForResponse((answer) => answer.url().endsWith(`/api/v2/projects/${database.project}`));
  await page.reload();
  await answered;
  await editor(page).waitFor();
  await page.getByLabel("As of an earlier time").check();
  const [then] = await page.evaluate(() => Object.entries(localStorage).filter(([key]) => key.startsWith("ogel-sql/")).map(([, tab]) => JSON.parse(tab).at));
  assert.ok(Date.parse(then) > created && Date.parse(then) < Date.now(), then);
});

test("what hangs is cancelled on the server", async () => {
  const page = await console.open(path());
  await run(page, "SELECT pg_sleep(500)");
  await page.getByText("Running for").waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await shown(page).getByText(/^Cancelled after/).waitFor();
  assert.equal(await shown(page).getByRole("alert").count(), 0);
  assert.deepEqual(await database.run("SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%sleep(500)' AND pid <> pg_backend_pid()"), [["0"]]);
});

test("of a million rows 10,000 are held; the keyboard reaches and copies them", async () => {
  const page = await console.open(path());
  await run(page, `SELECT n, 'a "b"' || chr(9) || n AS text FROM generate_series(1, 1000000) n`);
  await page.getByText("1,000,000 rows, the first 10,000 are shown").waitFor({ timeout: 60_000 });
  await page.getByRole("grid", { name: "Result" }).focus();
  await page.keyboard.press("Control+End");
  await page.locator('[data-at="9999,1"]').waitFor();
  assert.ok((await page.locator(".grid-row").count()) < 100, "only rows in view are drawn");
  await page.keyboard.press("Shift+ArrowUp");
  await page.keyboard.press("Shift+Home");
  await page.keyboard.press("Control+c");
  assert.equal(await copied(page), '9999\t"a ""b""\t9999"\n10000\t"a ""b""\t10000"');
});

test("a cell of a megabyte is there to its last character, and in the file", async () => {
  const page = await console.open(path());
  await run(page, "SELECT id, body FROM documents WHERE id = 3");
  await page.locator('[data-at="0,1"]').dblclick();
  await page.getByText("text, 1,100,000 characters").waitFor({ timeout: 30_000 });
  await page.getByRole("button", { name: "Copy value" }).click();
  const wanted = "Grüße 👋 3 ".repeat(100_000);
  assert.ok((await copied(page)) === wanted, "the copy is another text");
  await page.keyboard.press("Escape");
  const waiting = page.waitForEvent("download");
  await page.getByRole("button", { name: "CSV" }).click();
  const file = await readFile(await (await waiting).path(), "utf8");
  assert.ok(file === `id,body\r\n3,${wanted}\r\n`, `the file begins with ${file.slice(0, 60)}`);
});

test("two windows with the same tab keep both texts", async () => {
  const first = await console.open(path());
  const isKept = (page, text) => page.waitForFunction((text) => Object.values(localStorage).some((tab) => tab.includes(text)), text);
  await write(first, "SELECT 'start'");
  await isKept(first, "start");
  const second = await first.context().newPage();
  await second.goto(first.url());
  await editor(second).getByText("SELECT 'start'").waitFor();
  // The pause in typing does not come before the second one is changed.
  await first.evaluate(() => (globalThis.setTimeout = () => 0));
  await write(first, "SELECT 'of the first'");
  await write(second, "SELECT 'of the second'");
  await isKept(second, "of the second");
  await first.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
  await first.getByText("your text is in a new one").waitFor();
  const texts = await first.evaluate(() => Object.entries(localStorage).filter(([key]) => key.startsWith("ogel-sql/")).map(([, tab]) => JSON.parse(tab).text));
  assert.deepEqual(texts.sort(), ["SELECT 'of the first'", "SELECT 'of the second'"]);
});

test("a tab that another window closes stays where its transaction is open", async () => {
  const first = await console.open(path());
  await run(first, "BEGIN; SELECT 'open here'");
  const open = first.getByRole("region", { name: "Open transaction" });
  await open.waitFor();
  // The tab gets its name when its text is stored, after a delay.
  await first.getByRole("tab", { name: "BEGIN" }).waitFor();
  const second = await first.context().newPage();
  await second.goto(first.url());
  await editor(second).getByText("open here").waitFor();
  await second.getByRole("button", { name: "Close tab" }).click();
  await second.getByRole("tab", { name: "Empty" }).waitFor();
  await first.getByRole("tab", { name: "Empty" }).waitFor();
  await first.getByRole("tab", { name: "BEGIN" }).click();
  await open.getByRole("button", { name: "Roll back" }).click();
  await open.waitFor({ state: "detached" });
});

test("text is there after the window was closed; what cannot be read is dropped", async () => {
  const page = await console.open(path());
  await write(page, "SELECT 'kept'");
  await page.close({ runBeforeUnload: true });
  const again = await page.context().newPage();
  await again.goto(`${console.url}/`);
  await again.evaluate((project) => localStorage.setItem(`ogel-sql/1/${project}/zzz`, "{ no JSON"), database.project);
  await again.goto(console.url + path());
  await editor(again).getByText("SELECT 'kept'").waitFor();
  assert.equal(await again.evaluate((project) => localStorage.getItem(`ogel-sql/1/${project}/zzz`), database.project), null);
});

test("typing does not lag with 2,000 tables", async () => {
  const page = await console.open(path());
  await page.evaluate(() => {
    const watch = new PerformanceObserver((list) => list.getEntries().forEach(({ duration }) => (globalThis.longest = Math.max(globalThis.longest, duration))));
    watch.observe({ type: "event", durationThreshold: 16 });
  });
  /** The longest time from a key to the picture, once the names are known. */
  const type = async (table, column) => {
    await run(page, "SELECT 1");
    await shown(page).getByText("1 row").waitFor({ timeout: 60_000 });
    await write(page, `SELECT FROM ${table} r WHERE `);
    await page.keyboard.type(`r.${column.slice(0, 3)}`);
    await page.locator(".cm-tooltip-autocomplete").getByText(column).waitFor();
    await write(page, "");
    await page.evaluate(() => (globalThis.longest = 0));
    await page.keyboard.type(`SELECT * FROM ${table} JOIN report_1300 USING (id) WHERE ${column} > 10`, { delay: 30 });
    return page.evaluate(() => globalThis.longest);
  };
  const few = await type("orders", "customer_id");
  await page.getByRole("combobox", { name: "Database" }).selectOption("analytics");
  const many = await type("report_1999", "visits");
  // A busy machine makes both slow.
  assert.ok(many < Math.max(100, 2 * few), `a key took ${many} ms, and ${few} ms with few tables`);
});

test("when the server goes away, text and results stay, and it says what has happened", async () => {
  const page = await console.open(path());
  await run(page, "SELECT 'before'");
  await shown(page).getByRole("gridcell", { name: "before" }).waitFor();
  // The answer has its end, too.
  await page.getByRole("button", { name: "Run", exact: true }).waitFor();
  await page.route("**/ogel/v1/sql/**", (route) => route.abort());
  await page.keyboard.press("Control+Enter");
  await shown(page).getByText("the control plane cannot be reached", { exact: false }).waitFor();
  await page.unroute("**/ogel/v1/sql/**");
  await page.keyboard.press("Control+Enter");
  await shown(page).getByRole("gridcell", { name: "before" }).waitFor();
});

test("an answer that is cut off does not look complete, and no transaction seems to be open", async () => {
  const page = await console.open(path());
  await run(page, "BEGIN");
  await page.getByRole("region", { name: "Open transaction" }).waitFor();
  const part = { columns: [{ name: "id", type: "int4" }] };
  await page.route("**/run", (route) => route.fulfill({ contentType: "application/x-ndjson", body: `${JSON.stringify(part)}\n{"rows":[["1"]]}\n` }));
  await run(page, "SELECT id FROM orders");
  await shown(page).getByText("The response was interrupted").waitFor();
  await shown(page).getByText("1 row so far").waitFor();
  assert.equal(await page.getByRole("region", { name: "Open transaction" }).count(), 0);
});

test("a role whose password nobody knows asks for it", async () => {
  const page = await console.open(path());
  await page.getByRole("combobox", { name: "Role" }).selectOption("made_by_sql");
  await run(page, "SELECT 'in'");
  await page.getByRole("dialog").getByLabel("Password").fill("secret");
  await page.keyboard.press("Enter");
  await shown(page).getByRole("gridcell", { name: "in" }).waitFor();
  const stored = await page.evaluate(() => JSON.stringify(localStorage));
  assert.ok(!stored.includes("secret"));
});
