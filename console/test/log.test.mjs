import assert from "node:assert/strict";
import { test } from "node:test";
import { copied, startConsole } from "./console.mjs";

const console = startConsole();

const count = (page) => page.getByRole("grid", { name: "Log" }).getAttribute("aria-rowcount").then((rows) => Number(rows) - 1);

test("the whole log can be read, also when the server is away for a while", { timeout: 60_000 }, async () => {
  const page = await console.open("/log");
  await page.locator('[data-row="0"]').focus();
  await page.route("**/ogel/v1/log*", (route) => route.abort());
  await page.keyboard.press("End");
  await page.getByText("Older entries could not be loaded").waitFor();
  const before = await count(page);
  assert.ok(before >= 200 && before < 5000, `${before}`);
  await page.unroute("**/ogel/v1/log*");
  await page.getByRole("button", { name: "Try again" }).click();
  await page.getByText("Older entries could not be loaded").waitFor({ state: "detached" });
  // The key is held down: a page that has just grown may still be scrolled to where its end was.
  while ((await count(page)) < 5000) await page.keyboard.press("End");
  await page.getByText("Loading older entries").waitFor({ state: "detached" });
  assert.ok((await page.locator(".table-row").count()) < 100, "only rows in view are drawn");
});

test("only one project, found by a part of its name", async () => {
  const page = await console.open("/log");
  const { projects } = await console.fixture("/ogel/v1/overview?limit=20");
  const search = page.getByLabel("Only this project");
  await search.fill("bricks");
  await page.locator("#log-projects option").first().waitFor({ state: "attached" });
  await search.press("Enter");
  await page.waitForURL(`**/log?project=${projects[1].id}`);
  await page.waitForFunction(() => document.querySelectorAll(".table-row a").length > 0 && [...document.querySelectorAll(".table-row a")].every((link) => link.textContent === "🧱 bricks & studs"));
  await search.fill("");
  await page.getByRole("link", { name: "shop" }).first().waitFor();
});

test("in the log of a project, a branch that was made is told from one that was restored", async () => {
  const { entries } = await console.fixture("/ogel/v1/log?limit=200");
  const { project, branch, at, ms } = entries.find((one) => one.action === "create_branch" && one.branch_name);
  const page = await console.open("/");
  const began = new Date(Date.parse(at) - ms).toISOString();
  const made = { id: branch, project_id: project, name: "main", created_at: "2026-01-01T00:00:00Z", last_reset_at: began };
  await page.route(`**/api/v2/projects/${project}/branches`, (route) => route.fulfill({ json: { branches: [made] } }));
  await page.goto(`${console.url}/projects/${project}/log`);
  await page.getByRole("gridcell", { name: /^Restored main/ }).first().waitFor();
  // What it was before is kept by the branch above it, which was made then.
  const show = (branch) => page.route(`**/api/v2/projects/${project}/branches/${branch.id}`, (route) => route.fulfill({ json: { branch } }));
  await show({ ...made, parent_id: "br-kept" });
  await show({ id: "br-kept", project_id: project, name: "main-before-it", created_at: began });
  await page.getByRole("button", { name: "Show commands: Restored main" }).first().click();
  await page.getByRole("button", { name: "Copy Undo" }).click();
  await page.getByText("Copied").waitFor();
  assert.match(await copied(page), /^ogel branch reset 'main' --from 'main-before-it' -p \S+$/);
});

test("what was deleted is called by the name that it had", async () => {
  const page = await console.open("/log");
  await page.getByRole("gridcell", { name: /^Deleted pr-17/ }).first().waitFor();
  const { projects } = await console.fixture("/ogel/v1/overview?limit=1");
  await page.goto(`${console.url}/projects/${projects[0].id}/usage`);
  const row = page.getByRole("grid", { name: "Usage by branch" }).getByRole("row", { name: /pr-17.*deleted/ });
  await row.waitFor();
});

test("the same change several times is one line", async () => {
  const page = await console.open("/");
  const { entries } = await console.fixture("/ogel/v1/log?limit=200");
  const change = entries.find(({ action, branch_name }) => action === "apply_config" && branch_name);
  const same = Array.from({ length: 5 }, (_, at) => ({ ...change, id: `same-${at}` }));
  await page.route("**/ogel/v1/log?*", (route) => route.fulfill({ json: { entries: [...same, entries[0]] } }));
  await page.getByRole("link", { name: "Operations" }).click();
  await page.getByRole("gridcell", { name: /Changed roles or databases of main.*, 5 times/ }).first().waitFor();
  assert.equal(await count(page), 2);
});

test("a start can be taken back by a command", async () => {
  const page = await console.open("/log");
  const { entries } = await console.fixture("/ogel/v1/log?limit=1");
  await page.getByRole("button", { name: "Show commands: Started main" }).first().click();
  await page.getByRole("button", { name: "Copy Undo" }).click();
  await page.getByText("Copied").waitFor();
  assert.equal(await copied(page), `ogel api -X POST /projects/${entries[0].project}/endpoints/${entries[0].endpoint}/suspend`);
});

test("the creation of a snapshot is named as such", async () => {
  const { entries } = await console.fixture("/ogel/v1/log?limit=1");
  const page = await console.open("/");
  const json = { entries: [{ ...entries[0], action: "create_snapshot" }] };
  await page.route("**/ogel/v1/log*", (route) => route.fulfill({ json }));
  await page.goto(`${console.url}/log`);
  await page.getByRole("gridcell", { name: /snapshot of main/ }).first().waitFor();
});
