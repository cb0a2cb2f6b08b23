import assert from "node:assert/strict";
import { test } from "node:test";
import { faults } from "../browser.mjs";
import { startConsole } from "./console.mjs";

const console = startConsole();

const project = async (index) => (await console.fixture("/ogel/v1/overview?limit=20")).projects[index];
const part = (page, name) => page.getByRole("region", { name });
const save = (page, name) => part(page, name).getByRole("button", { name: "Save" }).click();

test("two windows that set different limits do not undo each other", async () => {
  const { id } = await project(0);
  const [one, other] = [await console.open(`/projects/${id}/settings`), await console.open(`/projects/${id}/settings`)];
  await part(other, "Limits").getByLabel("Branches").waitFor();
  await part(one, "Limits").getByLabel("Branches").fill("7");
  await save(one, "Limits");
  await one.getByText("Limits: saved").waitFor();
  await part(other, "Budget").getByLabel("Running hours").fill("100");
  await save(other, "Budget");
  await other.getByText("Budget: saved").waitFor();
  assert.deepEqual(await console.fixture(`/ogel/v1/projects/${id}/limits`), { branches: 7, awake_hours: 100 });
  await part(other, "Budget").getByText("of 100 hours").first().waitFor();
});

test("an address that is none is refused where it was typed, and stays there", async () => {
  const page = await console.open(`/projects/${(await project(2)).id}/settings`);
  const field = part(page, "Limits").getByLabel("Addresses");
  await field.fill("10.0.0.0/8\nhome");
  await save(page, "Limits");
  await part(page, "Limits").getByText('"home" is no address').waitFor();
  assert.equal(await field.inputValue(), "10.0.0.0/8\nhome");
});

test("a compute sleeps after a fixed time, or as learnt again", async () => {
  const { id } = await project(0);
  const page = await console.open(`/projects/${id}/settings`);
  const seconds = async () => {
    const { branches } = await console.fixture(`/ogel/v1/projects/${id}/branches`);
    const endpoint = branches[0].endpoints[0].id;
    return (await console.fixture(`/api/v2/projects/${id}/endpoints/${endpoint}`)).endpoint.suspend_timeout_seconds;
  };
  const sleep = part(page, "Scale to zero");
  await sleep.getByLabel("After a fixed time").check();
  await sleep.getByRole("textbox", { name: "Minutes" }).fill("7.5");
  await save(page, "Scale to zero");
  await sleep.getByRole("button", { name: "Save" }).waitFor({ state: "detached" });
  assert.equal(await seconds(), 450);
  await sleep.getByLabel("Automatic").check();
  await save(page, "Scale to zero");
  await sleep.getByRole("button", { name: "Save" }).waitFor({ state: "detached" });
  assert.equal(await seconds(), 0);
});

test("a setting that PostgreSQL refuses can be taken back, and the compute starts again", async () => {
  const page = await console.open(`/projects/${(await project(0)).id}/settings`);
  const settings = part(page, "PostgreSQL settings");
  await settings.getByLabel("Value of work_mem").fill("much");
  await save(page, "PostgreSQL settings");
  await settings.getByText("still uses the previous settings").waitFor();
  await settings.getByRole("button", { name: "Restart compute" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restart compute" }).click();
  await page.getByRole("dialog").getByText('invalid value for parameter "work_mem"').waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await settings.getByRole("button", { name: "Revert settings" }).click();
  await page.getByText("The compute has started").waitFor();
  assert.equal(await settings.getByLabel("Value of work_mem").inputValue(), "16MB");
});

test("saving and reverting a setting keep a concurrent change of another", async () => {
  const page = await console.open(`/projects/${(await project(0)).id}/settings`);
  const settings = part(page, "PostgreSQL settings");
  let path;
  await page.route("**/endpoints/*", async (route) => {
    if (route.request().method() === "PATCH" && !path) {
      path = new URL(route.request().url()).pathname;
      await route.fetch({ postData: { endpoint: { pg_settings_changes: { lock_timeout: "3s" } } } });
    }
    await route.continue();
  });
  await settings.getByLabel("Value of work_mem").fill("much");
  await save(page, "PostgreSQL settings");
  await settings.getByText("still uses the previous settings").waitFor();
  await settings.getByRole("button", { name: "Restart compute" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restart compute" }).click();
  await page.getByRole("dialog").getByText('invalid value for parameter "work_mem"').waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await settings.getByRole("button", { name: "Revert settings" }).click();
  await page.getByText("The compute has started").waitFor();
  const { endpoint } = await console.fixture(path);
  assert.deepEqual(endpoint.settings.pg_settings, { work_mem: "16MB", statement_timeout: 30_000, lock_timeout: "3s" });
});

test("a project goes only when its name is typed; one whose name cannot be typed, by its id", async () => {
  const { id, name } = await project(9);
  assert.equal(name, "\u202ereversed");
  const page = await console.open(`/projects/${id}/settings`);
  await page.getByRole("button", { name: "Delete project" }).click();
  const dialog = page.getByRole("dialog");
  assert.ok(await dialog.getByRole("button", { name: "Delete project" }).isDisabled());
  await dialog.getByRole("textbox").fill(id);
  await dialog.getByRole("button", { name: "Delete project" }).click();
  await page.getByRole("heading", { name: "Projects", exact: true }).waitFor();
  assert.equal((await console.fixture(`/api/v2/projects/${id}`)).code, "NOT_FOUND");
  await page.getByRole("button", { name: "1 deleted, can be undeleted" }).click();
  assert.deepEqual(await faults(page), []);
  await page.getByRole("button", { name: /^Delete permanently: project/ }).click();
  assert.ok(await dialog.getByRole("button", { name: "Delete permanently" }).isDisabled());
  await dialog.getByRole("textbox").fill(id);
  await page.keyboard.press("Enter");
  await page.getByText("was permanently deleted").waitFor();
  assert.deepEqual((await console.fixture("/ogel/v1/deleted")).deleted, []);
});

test("a pending restart is shown after a reload, and an ignored setting is not called applied", async () => {
  const page = await console.open(`/projects/${(await project(0)).id}/settings`);
  const settings = part(page, "PostgreSQL settings");
  await settings.getByLabel("Value of work_mem").fill("24MB");
  await save(page, "PostgreSQL settings");
  await settings.getByText("still uses the previous settings").waitFor();
  await page.reload();
  await settings.getByText("still uses the previous settings").waitFor();
  await page.route("**/restart*", async (route) => {
    if (!route.request().url().endsWith("?accept_loss=true")) {
      const json = { code: "UNLOGGED_ROWS_AT_RISK", message: "work_mem is not the cause", request_id: "1" };
      return route.fulfill({ status: 422, json });
    }
    const { endpoint } = await (await route.fetch()).json();
    await route.fulfill({
      json: { endpoint: { ...endpoint, ignored_settings: [{ name: "a.b", reason: "unknown" }] } },
    });
  });
  const dialog = page.getByRole("dialog");
  await settings.getByRole("button", { name: "Restart compute" }).click();
  await dialog.getByRole("button", { name: "Restart compute" }).click();
  // A name keeps its case at the beginning of a sentence.
  await dialog.getByText("work_mem is not the cause.", { exact: true }).waitFor();
  await dialog.getByRole("button", { name: "Cancel" }).click();
  await settings.getByRole("button", { name: "Restart and lose unlogged rows" }).click();
  await dialog.getByRole("button", { name: "Restart and lose them" }).click();
  await page.getByText("ignores some of its settings").waitFor();
});
