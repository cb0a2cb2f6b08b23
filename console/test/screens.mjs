// Screens whose behavior depends on a real cluster. test_runner/tests/test_console.py runs this file.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { api, button, dialog, logIn, open, page, project, psql, startClient } from "./cluster.mjs";

const PROJECT = `/api/v2/projects/${project}`;
const { branches } = await api("GET", `${PROJECT}/branches`);
const MAIN = `${PROJECT}/branches/${branches[0].id}`;
const lines = page.getByRole("list", { name: "Server log" }).getByRole("listitem");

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
  const { utc_offset_s } = await page.evaluate(async () => {
    return (await fetch("/ogel/v1/session", { headers: { "x-ogel-console": "1" } })).json();
  });
  const local = new Date(Date.UTC(2000, 0, 1, 23, 45 + 330, -utc_offset_s)).toISOString().slice(11, 16);
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByText(`at 01:00 has left a transaction open since ${local}`).waitFor();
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
  const { key } = await api("POST", "/api/v2/api_keys", { key_name: "pager", scope: "on_call" });
  const onCall = await logIn(key);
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
