// `node test/journey.mjs --console http://127.0.0.1:PORT --psql PROGRAM`: what a user does first, in Chromium, with a cluster that has only
// `main`, without tables or branches. test_runner/tests/test_console.py starts it.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { parseArgs, promisify } from "node:util";
import { COLOUR_RULES, faults, launch, visit } from "../browser.mjs";
import { copied } from "./console.mjs";

const { values: options } = parseArgs({ options: { console: { type: "string" }, psql: { type: "string", default: "psql" }, accessibility: { type: "boolean" } } });
const home = new URL(options.console);
const SLOW = { timeout: 60_000 };

const browser = await launch();
const context = await browser.newContext({ viewport: { width: 1440, height: 900 }, reducedMotion: "reduce", permissions: ["clipboard-read", "clipboard-write"] });
const page = await context.newPage();
page.setDefaultTimeout(30_000);
const errors = [];
const requests = new Set();
page.on("console", (message) => message.type() === "error" && errors.push(`${page.url()}: ${message.text()}`));
page.on("pageerror", (error) => errors.push(`${page.url()}: ${error.stack}`));
page.on("request", (request) => new URL(request.url()).origin === home.origin || errors.push(`a request to ${request.url()}`));

const step = (text) => console.log(`${(performance.now() / 1000).toFixed(1)} s: ${text}`);
const open = (name) => page.getByRole("navigation").getByRole("link", { name, exact: true }).last().click();
const results = page.getByRole("region", { name: "Results" });

async function run(sql) {
  await page.getByRole("textbox", { name: "SQL" }).click();
  await page.keyboard.press("Control+a");
  await page.keyboard.insertText(sql);
  await page.keyboard.press("Control+Enter");
}

const psql = async (connection, sql) => (await promisify(execFile)(options.psql, [connection, "-XAtc", sql])).stdout.trim();

async function copyUrl() {
  await page.getByRole("button", { name: "Copy URL" }).click();
  await page.getByText("Copied").waitFor();
  return copied(page);
}

/** The database of `ogel up` is there from the start: its address, a table, and a branch that has that, too. */
async function openMain() {
  await page.goto(home.href);
  await page.getByRole("grid", { name: "Projects" }).getByRole("link", { name: /^main/ }).click(SLOW);
  await page.getByRole("region", { name: "State" }).getByText("Running", { exact: true }).waitFor();
  await open("Connect");
  const connection = await copyUrl();
  assert.match(connection, /^postgresql:\/\/postgres@127\.0\.0\.1:\d+\/postgres$/);
  await psql(connection, "CREATE TABLE notes AS SELECT 'remember the milk' AS note");
  await page.getByRole("button", { name: "Test connection" }).click();
  await page.getByText("The compute was already running.").waitFor(SLOW);
  await open("Tables");
  await page.getByRole("grid", { name: "Tables" }).getByRole("link", { name: /notes/ }).click(SLOW);
  await page.getByRole("gridcell", { name: "remember the milk" }).waitFor();
  await open("Queries");
  await page.getByText("ogel restart --pg-setting shared_preload_libraries=pg_stat_statements").waitFor();
  await open("Branches");
  await page.getByRole("treeitem").filter({ hasText: "main" }).waitFor();
  await page.getByRole("button", { name: "Create branch" }).click();
  await page.getByRole("textbox", { name: "Name" }).fill("dev");
  await page.keyboard.press("Enter");
  const details = page.getByRole("complementary", { name: "Details" });
  await details.getByRole("heading", { name: "dev" }).waitFor(SLOW);
  assert.equal(await page.getByRole("treeitem").count(), 2);
  await details.getByRole("link", { name: "Connect" }).click();
  const ofBranch = await copyUrl();
  assert.notEqual(ofBranch, connection);
  assert.equal(await psql(ofBranch, "SELECT note FROM notes"), "remember the milk");
  await psql(ofBranch, "ALTER TABLE notes ADD COLUMN done boolean");
  await open("Branches");
  await details.getByRole("button", { name: "Compare and merge" }).click();
  await page.getByText("+    done boolean").waitFor(SLOW);
  assert.deepEqual(await page.locator(".schema-diff summary").allTextContents(), ["Changed table notes in public"]);
  await page.keyboard.press("Escape");
  await open("Connect");
}

/** A later change of the same table is kept, and a deletion that was rolled back is not listed. */
async function undoMassUpdate(connection) {
  await psql(connection, "CREATE TABLE prices AS SELECT id, id AS cents, 0 AS stock FROM generate_series(1, 2000) AS id; ALTER TABLE prices ADD PRIMARY KEY (id)");
  await psql(connection, "UPDATE prices SET cents = 0");
  await psql(connection, "UPDATE prices SET stock = 7 WHERE id = 5");
  await psql(connection, "BEGIN; DELETE FROM prices; ROLLBACK");
  const transactions = page.getByRole("grid", { name: "Transactions" });
  await open("Restore");
  await page.getByRole("tab", { name: "Undo a transaction" }).click();
  await transactions.getByRole("row", { name: /prices: 2,000 updated/ }).getByRole("button", { name: /^Undo/ }).click(SLOW);
  assert.equal(await transactions.getByText("2,000 deleted").count(), 0);
  await page.getByRole("dialog").getByText("2,000 updated").waitFor(SLOW);
  assert.deepEqual(await faults(page), []);
  await page.getByRole("dialog").getByRole("button", { name: "Undo transaction" }).click();
  await page.getByText(/was undone by transaction \d+/).waitFor(SLOW);
  assert.equal(await psql(connection, "SELECT count(*) FILTER (WHERE cents = id), sum(stock) FROM prices"), "2000|7");
  await psql(connection, "DROP TABLE prices");
}

/** From the screen Connect of a branch of main. */
async function connectPooled() {
  await page.getByRole("button", { name: "Pooled" }).click();
  await page.getByRole("heading", { name: "No password of postgres is known" }).waitFor();
  await page.getByRole("button", { name: "Set new password" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Set new password" }).click();
  await page.getByRole("button", { name: "Show password" }).waitFor(SLOW);
  // The browser notes the refusal, too.
  assert.match(errors.splice(0).join("\n"), /^.*412 \(Precondition Failed\)$/);
  assert.equal(await psql(await copyUrl(), "SELECT note FROM notes"), "remember the milk");
}

async function createProject() {
  await page.goto(home.href);
  await page.getByRole("button", { name: "Create project" }).click();
  await page.getByRole("textbox", { name: "Name" }).fill("journey");
  await page.keyboard.press("Enter");
  const dialog = page.getByRole("dialog", { name: "journey is ready" });
  await dialog.getByRole("button", { name: "Copy Connection string" }).click(SLOW);
  await dialog.getByText("Copied").waitFor();
  const connection = await copied(page);
  await dialog.getByRole("link", { name: "Open project" }).click();
  await page.getByRole("heading", { level: 1, name: "journey" }).waitFor();
  return connection;
}

/** Goes back from change to change until the goods are there, and takes the branch to that moment. */
async function takeBack() {
  await open("Restore");
  const goods = page.getByRole("row", { name: /^goods 3 0 −3/ });
  for (let changes = 1; ; changes += 1) {
    await page.getByRole("button", { name: "Before the last change" }).click();
    await page.getByText("Just before the change of").waitFor();
    await page.getByRole("button", { name: "Preview data" }).click();
    await page.getByRole("button", { name: "Preview data" }).waitFor(SLOW);
    const moment = await page.locator(".moment-time strong").textContent();
    await page.getByRole("heading", { name: moment }).waitFor();
    if (await goods.isVisible()) break;
    assert.ok(changes < 5, `the goods are in none of the last ${changes} moments`);
  }
  await page.getByRole("button", { name: "Restore main" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restore main" }).click();
  await page.getByRole("button", { name: "Undo", exact: true }).waitFor(SLOW);
}

/** As a program does it: the console has no button for what happens by itself. */
function putToSleep() {
  return page.evaluate(async (path) => {
    const ask = async (method, path) => (await fetch(path, { method, headers: { "x-ogel-console": "1" } })).json();
    const { endpoints } = await ask("GET", `${path}/endpoints`);
    const main = endpoints.find((one) => one.current_state === "active");
    return ask("POST", `${path}/endpoints/${main.id}/suspend`);
  }, `/api/v2${new URL(page.url()).pathname.split("/").slice(0, 3).join("/")}`);
}

/** A table from a spreadsheet. */
async function importFile() {
  await open("Tables");
  await page.getByRole("button", { name: "Import", exact: true }).click(SLOW);
  const dialog = page.getByRole("dialog", { name: "Import" });
  const buffer = Buffer.from("id;Name;paid\n1;Zoë;1,50\n2;Jörg;20,00\n");
  await dialog.locator("input[type=file]").setInputFiles({ name: "People.csv", mimeType: "text/csv", buffer });
  await dialog.getByText("2 rows").waitFor();
  await dialog.getByRole("button", { name: "Import", exact: true }).click();
  await page.getByRole("heading", { name: "people" }).waitFor(SLOW);
  await page.getByRole("gridcell", { name: "20.00" }).waitFor();
}

/** Like `visit`, but without loading the page again, which costs more than most screens. */
async function showScreen(path) {
  await page.evaluate((to) => {
    history.pushState(null, "", to);
    dispatchEvent(new PopStateEvent("popstate"));
  }, path);
  // A response can cause further requests.
  for (let before; before !== requests.size; ) {
    before = requests.size;
    await Promise.all([...requests].map((request) => request.response()));
    await page.waitForFunction(() => document.querySelector("h1") && !document.querySelector(".loading"));
    // Effects run after the next paint.
    await page.evaluate(() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(() => setTimeout(done)))));
  }
}

/** Opens all that the menu has, or those whose paths begin so. `--accessibility` checks each in both colours. */
async function lookAtAll(beginning = "/") {
  const links = await page.getByRole("navigation").getByRole("link").all();
  const paths = (await Promise.all(links.map((link) => link.getAttribute("href")))).filter((path) => path.startsWith(beginning));
  if (beginning === "/") paths.push("/usage", "/log", "/operator");
  assert.ok(paths.length > 10, paths.join(" "));
  page.on("request", (request) => requests.add(request));
  for (const path of paths) {
    if (!options.accessibility) {
      await showScreen(path);
      continue;
    }
    await visit(page, new URL(path, home).href);
    for (const [colorScheme, rules] of [["light"], ["dark", COLOUR_RULES]]) {
      await page.emulateMedia({ colorScheme });
      errors.push(...(await faults(page, rules)).map((fault) => `${path}, ${colorScheme}: ${fault}`));
    }
  }
}

try {
  await openMain();
  step("main has a table, and a branch");
  await connectPooled();
  step("the branch is reached through the proxy");
  if (options.accessibility) {
    await lookAtAll("/projects/");
    step("all screens of main were open");
  }
  const connection = await createProject();
  step("a project is there");
  await psql(connection, "CREATE TABLE goods AS SELECT id, 'tea ' || id AS name FROM generate_series(1, 3) AS id");
  step("psql has made a table");
  await open("SQL");
  await run("SELECT * FROM goods");
  await results.getByRole("gridcell", { name: "tea 3" }).waitFor(SLOW);
  await run("DELETE FROM goods WHERE id = 2");
  await results.getByText("DELETE 1").waitFor();
  await results.getByRole("button", { name: "Revert" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Undo transaction" }).click(SLOW);
  await results.getByText(/Reverted by transaction \d+/).waitFor(SLOW);
  await run("SELECT count(*) || ' again' FROM goods");
  await results.getByRole("gridcell", { name: "3 again" }).waitFor(SLOW);
  step("a row that was deleted is back");
  await undoMassUpdate(connection);
  step("a mass UPDATE was undone in three clicks");
  await open("SQL");
  await run("DELETE FROM goods");
  await page.getByRole("dialog", { name: "Change every row?" }).getByRole("button", { name: "Run it" }).click();
  await results.getByText("DELETE 3").waitFor();
  step("its rows were shown, and deleted");
  await takeBack();
  step("the branch is as it was before");
  await open("SQL");
  await run("SELECT count(*) || ' are back' FROM goods");
  await results.getByRole("gridcell", { name: "3 are back" }).waitFor(SLOW);
  await run("SET search_path = public, pg_catalog");
  await results.getByText("SET", { exact: false }).waitFor();
  await putToSleep();
  await open("Overview");
  await page.getByRole("region", { name: "State" }).getByText("Suspended").waitFor(SLOW);
  step("the database sleeps");
  await open("SQL");
  await run("SELECT count(*) || ' after sleep' FROM goods");
  await results.getByText("Nothing was run").waitFor(SLOW);
  // The browser notes the refusal, too.
  assert.match(errors.splice(0).join("\n"), /^.*409 \(Conflict\)$/);
  await run("SELECT count(*) || ' after sleep' FROM goods");
  await results.getByRole("gridcell", { name: "3 after sleep" }).waitFor(SLOW);
  step("a query has woken it");
  await importFile();
  step("a file has become a table");
  await lookAtAll();
  step("all screens were open");
  assert.deepEqual(errors, []);
} catch (error) {
  console.error(`at ${page.url()}: ${error.stack}\n${errors.join("\n")}`);
  process.exitCode = 1;
} finally {
  await browser.close();
}
