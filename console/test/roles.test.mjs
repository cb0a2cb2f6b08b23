import assert from "node:assert/strict";
import { test } from "node:test";
import { copied, startConsole } from "./console.mjs";

const console = startConsole();

const projects = async () => (await console.fixture("/ogel/v1/overview?limit=5")).projects;
const at = async (index = 0) => `/projects/${(await projects())[index].id}/roles`;

test("the password of a new role is shown once, and a refusal leaves what was typed", async () => {
  const page = await console.open(await at());
  await page.getByRole("button", { name: "Create role" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Name").fill("reader");
  await page.keyboard.press("Enter");
  await dialog.getByText('Role "reader" already exists').waitFor();
  assert.equal(await dialog.getByLabel("Name").inputValue(), "reader");
  await dialog.getByLabel("Privileges").selectOption("read_only");
  await dialog.getByLabel("Name").fill("<i>лев</i>");
  await page.keyboard.press("Enter");
  await page.getByRole("dialog", { name: "Password of <i>лев</i>" }).getByRole("button", { name: "Copy Password" }).click();
  await page.getByText("Copied").waitFor();
  const password = await copied(page);
  assert.match(password, /^\w{24}$/);
  assert.ok(!(await page.content()).includes(password), "it is not shown to whoever looks on");
  await page.getByRole("button", { name: "Done" }).click();
  await page.getByRole("grid", { name: "Roles" }).getByText("<i>лев</i>").waitFor();
  await page.getByText("read all data", { exact: true }).waitFor();
});

test("a role that owns something stays, and says what stands in the way", async () => {
  const page = await console.open(await at());
  await page.getByRole("button", { name: "Delete role shop" }).click();
  await page.getByRole("dialog").getByRole("listitem").filter({ hasText: "analytics" }).waitFor();
  await page.getByRole("dialog").getByText("Close").click();
  await page.getByRole("button", { name: "Delete role reader" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Delete role" }).click();
  await page.getByText("owner of table orders").waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByRole("button", { name: "Delete role reader" }).waitFor();
});

test("a database gets another name and owner, and goes only when its name is typed", async () => {
  const page = await console.open(await at(3));
  await page.getByRole("button", { name: "Change database analytics" }).click();
  await page.getByLabel("Name").fill("старый 'db'");
  await page.getByLabel("Owner").selectOption("reader");
  await page.getByRole("dialog").getByRole("button", { name: "Change database" }).click();
  const row = page.getByRole("grid", { name: "Databases" }).getByRole("row").filter({ hasText: "старый 'db'" });
  await row.filter({ hasText: "reader" }).waitFor();
  await row.getByRole("button", { name: "Delete" }).click();
  const confirm = page.getByRole("dialog").getByRole("button", { name: "Delete database" });
  assert.ok(await confirm.isDisabled());
  await page.getByRole("dialog").getByRole("textbox").fill("старый 'db'");
  await confirm.click();
  await row.waitFor({ state: "detached" });
});

test("one of three thousand roles is found, and a branch that is gone is not taken for another", async () => {
  const page = await console.open(await at(1));
  await page.getByLabel("Search databases").fill("analytics");
  const roles = page.getByRole("grid", { name: "Roles" });
  // They have come into view without being scrolled to.
  await roles.getByText("tenant_2", { exact: true }).first().waitFor();
  await page.getByLabel("Search roles").fill("tenant_2999");
  await page.getByRole("button", { name: "Delete role tenant_2999" }).waitFor();
  assert.equal(await roles.locator(".table-row").count(), 1);
  await page.goto(`${console.url}${await at(1)}?branch=br-gone`);
  await page.getByText("Branch not found").waitFor();
  assert.equal(await page.getByRole("button", { name: /^Delete/ }).count(), 0);
});

test("a role named .. is addressed in a way that the browser keeps", async () => {
  const page = await console.open(await at());
  await page.getByRole("button", { name: "Create role" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("..");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Done" }).click();
  await page.getByRole("button", { name: "Delete role .." }).click();
  const sent = page.waitForRequest((request) => request.method() === "DELETE");
  await page.getByRole("dialog").getByRole("button", { name: "Delete role" }).click();
  assert.match((await sent).url(), /\/roles\/\.\.%00$/);
});
