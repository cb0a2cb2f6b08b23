// The console acts on what the user saw, and says what happened. test_runner/tests/test_console.py runs this file.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { beforeEach, test } from "node:test";
import {
  api,
  button,
  dialog,
  open,
  page,
  project,
  psql,
  results,
  runAll,
  startClient,
  until,
  write,
} from "./cluster.mjs";
import { copied } from "./console.mjs";

const BRANCHES = `/api/v2/projects/${project}/branches`;
const cell = (row, column) => page.locator(`[data-at="${row},${column}"]`);
const openTable = (name) => open(`tables?schema=public&table=${name}`);
const stored = () => page.evaluate(() => JSON.stringify(localStorage));

await psql("CREATE TABLE t (id int PRIMARY KEY, v text)");
beforeEach(() => psql("DELETE FROM t; INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')"));

test("the statement at the cursor is a whole definition", async () => {
  await open("sql");
  await write("SELECT '👋';\nCREATE PROCEDURE p() BEGIN ATOMIC SELECT 1;\nDELETE FROM t WHERE id = 1;\nEND");
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Control+Enter");
  assert.match(await results.getByRole("status").textContent(), /^CREATE PROCEDURE/);
});

test("Explain commits nothing", async () => {
  await open("sql");
  await write("select 1; delete from t; commit; select 2");
  await page.keyboard.press("Control+a");
  await button("Explain").click();
  await results.getByText("Nothing was run").waitFor();
  assert.equal(await psql("SELECT count(*) FROM t"), "3");
});

test("a change of every row is asked about, whatever surrounds it", async () => {
  await open("sql");
  for (const sql of ["begin; select 1; commit; delete from t", "update t set v = $$ where $$"]) {
    await runAll(sql);
    await button("Cancel", page.getByRole("dialog", { name: "Change every row?" })).click();
  }
  assert.equal(await psql("SELECT string_agg(v, '' ORDER BY id) FROM t"), "abc");
});

test("a double click runs a statement once, even if it ends between the clicks", async () => {
  await open("sql");
  await write("UPDATE t SET v = v || '+' WHERE id = 1");
  await button("Run all").click();
  await results.getByText("UPDATE 1").waitFor();
  await button("Run all").hover();
  await page.mouse.down({ clickCount: 2 });
  await page.mouse.up({ clickCount: 2 });
  await runAll("SELECT v || '.' FROM t WHERE id = 1");
  assert.equal(await cell(0, 0).textContent(), "a+.");
});

test("a large result is downloaded with the same text as a small one", async () => {
  await open("sql");
  const firstRow = async (count, summary) => {
    await runAll(`SELECT false, 'a'::char(3), '10.0.0.1'::inet, ROW(NULL), NULL FROM generate_series(1, ${count})`);
    await results.getByText(summary).waitFor();
    const [file] = await Promise.all([page.waitForEvent("download"), button("Raw CSV").click()]);
    return (await readFile(await file.path(), "utf8")).split("\r\n")[1];
  };
  assert.equal(await firstRow(1, /^1 row/), "f,a  ,10.0.0.1,(),");
  assert.equal(await firstRow(10_001, /^10,001 rows/), "f,a  ,10.0.0.1,(),");
});

test("the browser does not store a tab that contains a password", async () => {
  await open("sql");
  await runAll("CREATE ROLE secretive PASSWORD 'not for the disk'");
  await results.getByText(/^CREATE ROLE/).waitFor();
  assert.doesNotMatch(await stored(), /not for the disk/);
});

test("rows are shown and deleted by the table's present columns", async () => {
  await psql("CREATE TABLE pairs (a int PRIMARY KEY, b int); INSERT INTO pairs VALUES (1, 2), (2, 1)");
  await openTable("pairs");
  await cell(1, 1).waitFor();
  await open("sql");
  await runAll(
    "DROP TABLE pairs; CREATE TABLE pairs (b int PRIMARY KEY, a int); INSERT INTO pairs VALUES (1, 20), (2, 10)",
  );
  await results.getByText("INSERT 0 2").waitFor();
  await openTable("pairs");
  const deleteFirst = async () => {
    await page.getByText("2 rows", { exact: true }).waitFor();
    await cell(0, 0).click();
    await button("Delete row").click();
    await button("Save 1 change").click();
  };
  await deleteFirst();
  assert.deepEqual(await page.locator(".grid-head bdi").allTextContents(), ["b", "a"]);
  assert.equal(await cell(0, 0).textContent(), "1");
  // The names are exchanged while the change waits.
  await psql("ALTER TABLE pairs RENAME a TO c; ALTER TABLE pairs RENAME b TO a; ALTER TABLE pairs RENAME c TO b");
  await button("Save", dialog).click();
  await dialog.getByText("The table was altered or replaced").waitFor();
  await button("Cancel", dialog).click();
  await button("Discard").click();
  await page.locator(".grid-head bdi").first().getByText("a").waitFor();
  await deleteFirst();
  await button("Save", dialog).click();
  await page.getByText("1 row was saved").waitFor();
  assert.equal(await psql("SELECT * FROM pairs"), "2|10");
});

test("Cancel stops a save that waits for a lock", async () => {
  await openTable("t");
  await page.getByRole("grid", { name: "Rows of t" }).waitFor();
  await cell(0, 0).click();
  await button("Delete row").click();
  await button("Save 1 change").click();
  const blocker = startClient("BEGIN; LOCK t; SELECT 'locked';");
  await once(blocker.stdout, "data");
  await button("Save", dialog).click();
  await button("Working…", dialog).waitFor();
  await until(() => psql("SELECT 1 FROM pg_locks WHERE NOT granted"));
  await button("Cancel", dialog).click();
  await dialog.getByText("Nothing was saved").waitFor();
  await button("Cancel", dialog).click();
  await button("Discard").click();
  blocker.stdin.end();
  assert.equal(await psql("SELECT count(*) FROM t"), "3");
});

test("a double click ends only the blocker", async () => {
  await once(startClient("BEGIN; LOCK t; SELECT 'locked';").stdout, "data");
  const waiter = startClient("SELECT count(*), pg_advisory_lock(1) FROM t;");
  const counted = once(waiter.stdout, "data");
  await until(() => psql("SELECT 1 FROM pg_locks WHERE NOT granted"));
  await open("queries");
  const row = page.getByRole("listitem").filter({ hasText: "Blocks" }).first();
  await page.getByRole("listitem").filter({ hasText: "pg_advisory_lock" }).waitFor();
  const sent = [];
  page.on("request", (request) => request.url().endsWith("/terminate") && sent.push(request.url()));
  await button("Terminate session", row).dblclick({ delay: 300 });
  assert.equal(sent.length, 0);
  await dialog.getByText("Transaction open").waitFor();
  await button("Terminate session", dialog).dblclick({ delay: 100 });
  assert.match(String(await counted), /^3\|/);
  assert.equal(sent.length, 1);
});

test("a dialog stays while its change runs, and a lost response is an unknown outcome", async () => {
  await open("branches");
  const applied = Promise.withResolvers();
  const pressed = Promise.withResolvers();
  await page.route(`**${BRANCHES}`, async (route) => {
    if (route.request().method() !== "POST") return route.continue();
    applied.resolve(await route.fetch({ timeout: 120_000 }));
    await pressed.promise;
    await route.abort();
  });
  await button("Create branch").click();
  await dialog.getByLabel("Name").fill("dev");
  await button("Create branch", dialog).click();
  assert.ok((await applied.promise).ok());
  assert.ok(await button("Cancel", dialog).isDisabled());
  for (let press = 0; press < 3; press++) await page.keyboard.press("Escape");
  pressed.resolve();
  await dialog.getByText("The outcome is unknown").waitFor();
  await button("Cancel", dialog).click();
  await page.getByRole("treeitem").filter({ hasText: "dev" }).waitFor();
});

test("a statement whose response is lost has an unknown outcome", async () => {
  await open("sql");
  await page.route("**/sql/*/run", async (route) => {
    await route.fetch();
    await route.abort();
  });
  await runAll("UPDATE t SET v = 'lost' WHERE id = 3");
  assert.match(await results.getByRole("alert").textContent(), /^The outcome is unknown/);
  assert.equal(await psql("SELECT v FROM t WHERE id = 3"), "lost");
});

test("the link of a new role connects as that role, to its branch", async () => {
  const dev = (await api("GET", BRANCHES)).branches.find(({ name }) => name === "dev");
  await open(`roles?branch=${dev.id}`);
  await button("Create role").click();
  await dialog.getByLabel("Name").fill("tester");
  await button("Create role", dialog).click();
  await dialog.getByRole("link", { name: "Connect" }).click();
  await button("Copy URL").click();
  await page.getByText("Copied").waitFor();
  // Only dev has the role.
  assert.equal(await psql("SELECT current_user", await copied(page)), "tester");
});

test("a restore does not use the previous value of an invalid time", async () => {
  await open("restore");
  await page.getByLabel("Exact time").fill("2001-01-01T00:00");
  await page.getByText("is too early").waitFor();
  assert.ok(await button("Restore main").isDisabled());
});

test("a key does not get the previous value of an invalid time", async () => {
  await page.getByRole("link", { name: "← Projects" }).click();
  await page.getByRole("link", { name: "Operator" }).click();
  await button("Create key").click();
  await dialog.getByLabel("Expiration").selectOption("time");
  await dialog.locator("[type=datetime-local]").fill("2001-01-01T00:00");
  await dialog.getByText("is too early").waitFor();
  assert.ok(await button("Create key", dialog).isDisabled());
});

test("Revert is offered after several statements, and stays after a query", async () => {
  await open("sql");
  await runAll("SET lock_timeout = 0; BEGIN; DELETE FROM t WHERE id = 2; COMMIT");
  await results.getByText("DELETE 1").waitFor();
  await runAll("SELECT 'later'");
  await results.getByRole("gridcell", { name: "later" }).waitFor();
  assert.match(await results.textContent(), /RevertTransaction \d+ of .* on mainDELETE FROM t WHERE id = 2/);
  await button("Close tab").click();
});

test("a restore to before the last change", async (context) => {
  const ids = () => psql("SELECT string_agg(id::text, ' ' ORDER BY id) FROM r");
  await psql("CREATE TABLE r (id int PRIMARY KEY); INSERT INTO r VALUES (1), (2)");
  await open("restore");
  await page.getByRole("slider").waitFor();
  await open("sql");
  await psql("INSERT INTO r VALUES (3)");
  await runAll("DELETE FROM r WHERE id = 2");
  await results.getByText("DELETE 1").waitFor();
  const xid = Number(await psql("SELECT pg_snapshot_xmax(pg_current_snapshot())")) - 1;
  await open("restore");
  await button(/Before the last change/).click();
  await page.getByText("Just before the change of").waitFor();
  await button("Restore main").click();
  await button("Restore main", dialog).click();
  await button("Undo").waitFor();
  const restored = await ids();
  for (let id = 4; Number(await psql(`INSERT INTO r VALUES (${id}) RETURNING xmin`)) < xid; id++);

  await context.test("makes Revert refuse the reused transaction ID", async () => {
    await open("sql");
    const [preview] = await Promise.all([page.waitForResponse(/\/undo$/), button("Revert").click()]);
    const outcome = dialog.getByText(/^The undo did not complete|^One transaction makes/);
    assert.equal(await outcome.textContent(), "The undo did not complete");
    // The refusal is the last line of a stream. Another status would be that of an invalid request.
    assert.equal(preview.status(), 200);
    assert.ok(await button("Undo transaction", dialog).isDisabled());
  });
  await context.test("discards only that change", () => assert.equal(restored, "1 2 3"));
});
