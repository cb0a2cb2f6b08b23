// Screens whose behavior depends on a real cluster. test_runner/tests/test_console.py runs this file.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import {
  api,
  button,
  dialog,
  logIn,
  open,
  page,
  project,
  psql,
  results,
  runAll,
  startClient,
  until,
} from "./cluster.mjs";

const PROJECT = `/api/v2/projects/${project}`;
/** Of the project, its owner and its database. */
const NAME = (await api("GET", PROJECT)).project.name;
const { branches } = await api("GET", `${PROJECT}/branches`);
const MAIN = `${PROJECT}/branches/${branches[0].id}`;
const ON_MAIN = `/ogel/v1/projects/${project}/branches/${branches[0].id}`;
const lines = page.getByRole("list", { name: "Server log" }).getByRole("listitem");

/** Creates a branch with a compute. Returns its ID, and a function that runs SQL on it. */
async function createBranch(name) {
  const { branch } = await api("POST", `${PROJECT}/branches`, {
    branch: { name },
    endpoints: [{ type: "read_write" }],
  });
  const query = new URLSearchParams({ branch_id: branch.id, database_name: NAME, role_name: NAME });
  const { uri } = await api("GET", `${PROJECT}/connection_uri?${query}`);
  return { id: branch.id, sql: (sql) => psql(sql, uri) };
}

const createKey = async (wanted) => (await api("POST", "/api/v2/api_keys", wanted)).key;

test("the start of a temporary copy is not shown as a start of the primary", async () => {
  const [{ id }] = (await api("GET", `${MAIN}/endpoints`)).endpoints;
  const isMarked = async (text) => JSON.stringify((await api("GET", `${ON_MAIN}/series`)).marks).includes(text);
  await until(() => isMarked("just created"));
  await api("POST", `${PROJECT}/endpoints/${id}/suspend`);
  await open("advice");
  await page.getByRole("region", { name: "Findings" }).getByRole("heading").first().waitFor();
  await psql("SELECT 1");
  // Starts are marked in order.
  await until(() => isMarked("a client connected"));
  await open("monitoring");
  const starts = page.getByText(/^Awake:/);
  await starts.first().waitFor();
  assert.deepEqual(await starts.allTextContents(), ["Awake: a client connected", "Awake: it was just created"]);
});

test("the cookie of a login has no rights after Log out", async () => {
  const other = await logIn(await createKey({ key_name: "visitor" }));
  const cookies = await other.context().cookies();
  await button("Log out", other).click();
  await other.getByLabel("API key").waitFor();
  await other.context().addCookies(cookies);
  await other.reload();
  await other.getByLabel("API key").or(other.getByRole("navigation")).waitFor();
  assert.equal(await other.getByRole("navigation").count(), 0);
  await other.close();
});

test("a key with the permission read cannot write to its copy", async () => {
  await psql("CREATE TABLE stock AS SELECT 'original' AS v");
  const reader = await logIn(await createKey({ key_name: "reader", right: "read" }));
  const shown = reader.getByRole("region", { name: "Results" });
  await reader.getByRole("link", { name: "SQL" }).click();
  await runAll("begin read write; update stock set v = 'changed' where true; commit", reader);
  const outcome = shown.getByRole("alert").or(shown.getByText(/^UPDATE 1/));
  assert.match(await outcome.textContent(), /25006/);
  await button("Roll back", reader).click();
  await runAll("TABLE stock", reader);
  await shown.getByRole("gridcell", { name: "original" }).waitFor();
  await reader.close();
});

/** Starts a client that holds an advisory lock, and one that waits for it. Returns a function that releases it. */
async function startQueue(name, call) {
  const holder = startClient(`SET application_name = ${name}; BEGIN; SELECT ${call} FROM pg_am LIMIT 1;`);
  await once(holder.stdout, "data");
  const done = once(startClient(`SELECT ${call};`).stdout, "data");
  await until(() => psql("SELECT 1 FROM pg_locks WHERE NOT granted"));
  return () => holder.stdin.end() && done;
}

const isInHistory = async (list, text) =>
  JSON.stringify((await api("GET", `${ON_MAIN}/activity`))[list]).includes(text);

test("the first run of a long statement is among the completed statements", async () => {
  const waitForReading = async (table) => {
    await psql(`SELECT pg_sleep(0.1) FROM ${table} LIMIT 1`);
    await until(() => isInHistory("calls", `FROM ${table} LIMIT`));
  };
  const release = await startQueue("holder", "pg_advisory_xact_lock(1, 1)");
  await waitForReading("pg_cast");
  await release();
  await waitForReading("pg_language");
  await page.goto(`/projects/${project}/queries?minutes=60`);
  const completed = page.getByRole("grid", { name: "Completed statements" });
  await completed.getByText("FROM pg_language").waitFor();
  assert.equal(await completed.getByText("SELECT pg_advisory_xact_lock($1, $2)", { exact: true }).count(), 1);
});

test("each lock queue has its own finding, which names its blocker", async () => {
  for (const name of ["billing", "backfill"]) {
    const release = await startQueue(name, "pg_advisory_xact_lock(2)");
    await until(async () => {
      const { blockers } = await api("GET", `${ON_MAIN}/activity`);
      return blockers.some(({ blocker, seconds }) => blocker.session.application === name && seconds >= 5);
    });
    await release();
  }
  await page.goto(`/projects/${project}/monitoring`);
  const findings = page.locator('[data-cause="lock_queue"]');
  await findings.first().waitFor();
  const named = (await findings.allTextContents()).flatMap((text) => /billing|backfill/.exec(text) ?? []);
  assert.deepEqual(named.sort(), ["backfill", "billing"]);
});

test("a merge", async (context) => {
  await psql("CREATE TABLE prices (id int PRIMARY KEY, v text); INSERT INTO prices VALUES (1, 'old'), (2, 'old')");
  const feature = await createBranch("feature");
  await feature.sql("UPDATE prices SET v = 'merged'");
  const values = () => psql("SELECT string_agg(v, ' ' ORDER BY id) FROM prices");
  const compare = async () => {
    await page.goto(`/projects/${project}/branches?branch=${feature.id}`);
    await button("Compare and merge").click();
  };

  await context.test("does not overwrite a conflict that its preview did not show", async () => {
    await psql("UPDATE prices SET v = 'seen' WHERE id = 1");
    await compare();
    await button("Merge…").click();
    await button("Overwrite them").click();
    await dialog.getByText("One transaction makes").waitFor();
    await psql("UPDATE prices SET v = 'unseen' WHERE id = 2");
    await button("Merge rows").click();
    await dialog.getByText("prices (id=2)").or(page.getByText("Merged into main")).waitFor();
    assert.equal(await values(), "seen unseen");
    await dialog.getByRole("alert").getByText("nothing was changed").waitFor();
    await button("Merge rows").click();
    await page.getByText("Merged into main").waitFor();
    assert.equal(await values(), "merged merged");
  });
  await context.test("leaves no difference between the schemas", async () => {
    assert.equal(await values(), "merged merged");
    await compare();
    const outcome = dialog.locator(".schema-diff summary").or(dialog.getByText("Both schemas are the same."));
    assert.equal(await outcome.first().textContent(), "Both schemas are the same.");
  });
});

test("after another branch has become the default", async (context) => {
  await psql("CREATE TABLE origin (name text PRIMARY KEY); INSERT INTO origin VALUES ('of main')");
  const next = await createBranch("next");
  await next.sql("UPDATE origin SET name = 'of next'");
  context.after(() => api("POST", `${MAIN}/set_as_default`));
  const cell = page.locator('[data-at="0,0"]');
  const selected = page.getByLabel("Branch").locator("option:checked");
  const changeDefault = async () => {
    await cell.getByText("of main").waitFor();
    await api("POST", `${PROJECT}/branches/${next.id}/set_as_default`);
    // The list of branches is polled.
    await page
      .locator("select[aria-label=Branch] option:first-child", { hasText: "next" })
      .waitFor({ state: "attached" });
  };

  await context.test("an SQL tab runs on the branch that it shows", async () => {
    await page.goto(`/projects/${project}/sql`);
    await runAll("TABLE origin");
    await changeDefault();
    await runAll("SELECT name || '.' FROM origin");
    assert.equal(
      await results.getByRole("gridcell", { name: /\.$/ }).textContent(),
      `of ${await selected.textContent()}.`,
    );
  });
  await context.test("Tables has the rows of the branch that it shows", async () => {
    await api("POST", `${MAIN}/set_as_default`);
    await page.goto(`/projects/${project}/tables?schema=public&table=origin`);
    await changeDefault();
    await cell.getByText(`of ${await selected.textContent()}`).waitFor();
  });
  await context.test("a dialog does not change the password of the other branch", async () => {
    await api("POST", `${MAIN}/set_as_default`);
    await page.goto(`/projects/${project}/connect?branch=${next.id}`);
    await button("Copy URL").waitFor();
    await open("connect");
    await button("Set new password").click();
    await page.goBack();
    await selected.getByText("next").waitFor({ state: "attached" });
    assert.equal(await dialog.count(), 0);
  });
});

test("a new project cannot get the name of another", async () => {
  await page.goto("/");
  for (const name of [NAME, "main"]) {
    await button("Create project").click();
    await dialog.getByLabel("Name").fill(name);
    await page.keyboard.press("Enter");
    assert.match(await dialog.getByRole("alert").or(dialog.getByText("is ready")).textContent(), /already exists/);
    await button("Cancel", dialog).click();
  }
});

test("a project cannot be renamed to the name of another", async () => {
  const rename = async (name) => {
    await page.getByLabel("Name of the project").fill(name);
    await page.keyboard.press("Enter");
  };
  await open("settings");
  await rename("main");
  await page.getByText("already exists").or(button("Switch project: main")).waitFor();
  assert.equal((await api("GET", PROJECT)).project.name, NAME);
  for (const name of ["renamed", NAME]) {
    await rename(name);
    await button(`Switch project: ${name}`).waitFor();
  }
});

test("the server log has local times, older pages, and a search that finds no password", async () => {
  await psql("DO $$BEGIN FOR n IN 1..250 LOOP RAISE WARNING 'entry %.', n; PERFORM pg_sleep(0.001); END LOOP; END$$");
  await assert.rejects(psql("ALTER ROLE nobody PASSWORD 'needle'"));
  await open("server-log");
  await lines.getByText("entry 250.").waitFor();
  assert.match(await lines.first().textContent(), /^\d{4}-\d\d-\d\d [\d:.]+ GMT\+5:30 \[/);
  await button("Older").click();
  await lines.getByText("entry 1.").waitFor();
  await page.getByLabel("Search the log").fill("ENTRY 7.");
  await lines.nth(1).waitFor({ state: "detached" });
  await lines.getByText("entry 7.").waitFor();
  await page.getByLabel("Search the log").fill("needle");
  await page.getByText("No matching messages").waitFor();
});

test("the threshold is shown, and is set for a database that a read-only role owns", async () => {
  await api("POST", `${MAIN}/roles`, { role: { name: "viewer", access: "read_only" } });
  await api("POST", `${MAIN}/databases`, { database: { name: "reports", owner_name: "viewer" } });
  const members = "SELECT count(*) FROM pg_auth_members WHERE roleid = 'viewer'::regrole";
  const before = await psql(members);
  await open("server-log");
  for (const [shown, next] of [
    ["-1", "1500"],
    ["1500", "-1"],
  ]) {
    await button("Set slow-statement threshold").click();
    await dialog.getByRole("combobox", { name: "Database" }).selectOption("reports");
    assert.equal(await dialog.getByRole("spinbutton").inputValue(), shown);
    await dialog.getByRole("spinbutton").fill(next);
    await button("Set threshold").click();
    await dialog.waitFor({ state: "detached" });
  }
  assert.equal(await psql(members), before);
});

test("the times in the overview's reasons are local", async () => {
  await page.route("**/why", async (route) => {
    const [why] = await (await route.fetch()).json();
    await route.fulfill({ json: [{ ...why, busy: "`at 01:00` has left a transaction open since 23:45" }] });
  });
  // The cluster has this process's time zone.
  const local = new Date(Date.UTC(2000, 0, 1, 23, 45 + 330 + new Date().getTimezoneOffset()))
    .toISOString()
    .slice(11, 16);
  await page.getByRole("link", { name: "Overview" }).click();
  assert.match(
    await page.getByText("at 01:00 has left a transaction open").textContent(),
    new RegExp(`since ${local}`),
  );
});

test("a statement on a replica is seen and ended", async () => {
  const wanted = { endpoint: { branch_id: branches[0].id, type: "read_only" } };
  const { endpoint } = await api("POST", `${PROJECT}/endpoints`, wanted);
  const reached = await api("POST", `/ogel/v1/projects/${project}/replicas/${endpoint.id}/reach`);
  const client = startClient("SELECT pg_sleep(600);", reached.connection_string);
  const exited = once(client, "exit");
  await page.goto(`/projects/${project}/queries`);
  await page.getByLabel("Compute").selectOption(endpoint.id);
  await button("Terminate session", page.getByRole("listitem").filter({ hasText: "pg_sleep" })).click();
  await button("Terminate session", dialog).click();
  assert.notEqual((await exited)[0], 0);
});

test("destinations are added and removed", async () => {
  await page.goto("/operator");
  await button("Add destination").click();
  await dialog.getByLabel("URL").fill(process.env.OGEL_TEST_WEBHOOK);
  await dialog.getByLabel("Name").fill("pager");
  await dialog.getByRole("textbox", { name: "Project" }).fill(project);
  await button("Add destination", dialog).click();
  await button("Done", page.getByRole("dialog", { name: "Signing secret" })).click();
  const listed = async () => (await api("GET", "/ogel/v1/notifications/destinations")).destinations;
  assert.deepEqual(
    (await listed()).map((one) => [one.name, one.project]),
    [["pager", project]],
  );
  await button("Remove pager").click();
  await button("Remove destination", dialog).click();
  await dialog.waitFor({ state: "detached" });
  assert.deepEqual(await listed(), []);
});

test("an on-call key sees the load", async () => {
  const onCall = await logIn(await createKey({ key_name: "pager", scope: "on_call" }));
  await onCall.getByRole("link", { name: "Monitoring" }).click();
  await onCall.locator(".load").getByRole("combobox", { name: "From" }).waitFor();
  await onCall.close();
});

test("the branch that a restore keeps offers only what works", async () => {
  const lsn = await psql("SELECT pg_current_wal_flush_lsn()");
  await psql("CREATE TABLE kept AS SELECT 1 AS n");
  await api("POST", `${MAIN}/restore`, {
    source_branch_id: branches[0].id,
    source_lsn: lsn,
    preserve_under_name: "kept",
  });
  const kept = (await api("GET", `${PROJECT}/branches`)).branches.find(({ name }) => name === "kept");
  await page.goto(`/projects/${project}/branches?branch=${kept.id}`);
  const details = page.getByRole("complementary", { name: "Details" });
  await details.getByText("before a restore").waitFor();
  assert.equal(await button("Compare and merge").count(), 0);
  await page.getByRole("navigation").getByRole("link", { name: "Connect" }).click();
  await page.getByText("Clients can connect when it has one").waitFor();
  await button("Add compute").click();
  await button("Test connection").click();
  await page.getByText(/answered after/).waitFor();
});

test("small transactions are listed, and have times on a phone, as has the audit log", async () => {
  await psql("CREATE TABLE small (n int)");
  await psql("INSERT INTO small VALUES (1)");
  await open("restore?view=undo");
  await page.setViewportSize({ width: 390, height: 800 });
  await page
    .getByRole("row", { name: /small: 1 inserted/ })
    .locator("time")
    .waitFor();
  await page.goto("/audit");
  await page.getByRole("grid", { name: "Audit log" }).locator("time:visible").first().waitFor();
  await page.setViewportSize({ width: 1280, height: 800 });
});

test("revoking a key names the passwords that it has read, and replaces them", async () => {
  const { key, id } = await api("POST", "/api/v2/api_keys", { key_name: "leaver" });
  const headers = { authorization: `Bearer ${key}` };
  assert.ok((await fetch(`${process.env.OGEL_TEST_CONSOLE}${MAIN}/roles/viewer/reveal_password`, { headers })).ok);
  await page.goto("/operator");
  await page.getByRole("heading", { name: "API keys" }).scrollIntoViewIfNeeded();
  await button("Revoke key leaver").click();
  await dialog.getByRole("listitem").getByText("viewer").waitFor();
  await dialog.getByRole("checkbox").check();
  await button("Revoke key", dialog).click();
  await dialog.waitFor({ state: "detached" });
  assert.deepEqual((await api("GET", `/ogel/v1/api_keys/${id}/passwords`)).passwords, []);
});
