// `node test/keys.mjs URL PROJECT KEYS`: opens every offered screen with each kind of key, on a real cluster that has
// the branch `staging`. KEYS is a JSON object. test_runner/tests/test_console.py starts it.
import assert from "node:assert/strict";
import { faults, launch } from "../browser.mjs";

const [home, project, keys] = process.argv.slice(2);
const HIDDEN = {
  own: ["Audit log", "Operator", "Settings"],
  read: ["Audit log", "Operator", "Connect", "Server log"],
  branches: ["Audit log", "Operator", "Server log"],
  write: ["Audit log", "Operator"],
  all: [],
};

const browser = await launch();
for (const [kind, key] of Object.entries(JSON.parse(keys))) {
  const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
  const button = (name) => page.getByRole("button", { name }).last();
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("response", (response) => response.status() === 403 && errors.push(response.url()));
  await page.goto(home);
  await page.getByLabel("API key").fill(key);
  await page.keyboard.press("Enter");
  await button(`Key ${kind}:`).click();
  assert.equal(await page.getByRole("region", { name: "Not permitted" }).count(), kind === "all" ? 0 : 1);
  assert.deepEqual(await faults(page), []);
  await page.keyboard.press("Escape");
  assert.equal(await button("Create project").isEnabled(), kind === "all");
  const menu = () =>
    page
      .getByRole("navigation")
      .getByRole("link")
      .evaluateAll((all) => all.map((a) => [a.text, a.href]));
  const screens = await menu();

  await page.goto(`${home}/projects/${project}/branches`);
  assert.equal(await button("Create branch").isEnabled(), kind !== "read");
  assert.equal(await button("Protect").isEnabled(), ["write", "all"].includes(kind));
  assert.equal(await page.getByRole("treeitem", { name: /staging/ }).count(), kind === "own" ? 0 : 1);
  if (["own", "branches"].includes(kind)) {
    await button("Create branch").click();
    await page.getByRole("dialog").getByLabel("Name").fill(`of-${kind}`);
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: `of-${kind}` }).waitFor();
  }
  screens.push(...(await menu()));
  const watched = ["Audit log", "Operator", "Settings", "Connect", "Server log"];
  assert.deepEqual(
    watched.filter((name) => !screens.some(([text]) => text === name)),
    HIDDEN[kind],
  );

  await page.goto(`${home}/projects/${project}/sql`);
  await page.getByRole("textbox", { name: "SQL" }).click();
  await page.keyboard.press("Control+a");
  await page.keyboard.insertText("SELECT 4200 + 42");
  await page.keyboard.press("Control+Enter");
  await page.getByRole("region", { name: "Results" }).getByText("4242").waitFor();
  for (const [, address] of screens) await page.goto(address, { waitUntil: "networkidle" });
  if (kind === "all") {
    await page.goto(`${home}/audit?key=own`);
    await page.getByText("branch.name=of-own").waitFor();
    assert.deepEqual(await faults(page), []);
  }
  assert.deepEqual(errors, [], kind);
  await page.close();
}
await browser.close();
