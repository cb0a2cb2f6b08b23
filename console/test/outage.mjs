// `KEY=… node test/outage.mjs URL PROJECT leak|outage`: the console on a real cluster, during a connection leak or
// with a frozen pageserver. test_runner/tests/test_outages.py starts it. SHOTS names a directory for screenshots.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { faults, launch } from "../browser.mjs";

const [home, project, step] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
page.setDefaultTimeout(40_000);
const open = (screen) => page.goto(`${home}/projects/${project}${screen}`);
const shoot = (name) => process.env.SHOTS && page.screenshot({ path: `${process.env.SHOTS}/${name}.png` });

await page.goto(home);
await page.getByLabel("API key").fill(process.env.KEY);
await page.keyboard.press("Enter");
await page.getByRole("link", { name: "shop" }).first().waitFor({ timeout: 25_000 });

if (step === "leak") {
  await open("");
  await page.getByRole("status", { name: "Waiting clients" }).waitFor();
  await shoot("waiting");
  await open("/queries");
  await page.getByRole("button", { name: "Terminate session" }).nth(3).waitFor();
  await page.getByRole("grid").first().waitFor();
  await shoot("queries");
  assert.equal(await page.getByRole("alert").count(), 0);
} else {
  const banner = page.getByRole("region", { name: "Outage" });
  await banner.getByText(/omits sizes.*pageserver/).waitFor();
  await banner.getByText(/Failure: pageserver/).waitFor();
  await shoot("projects");
  await open("/server-log");
  await banner.getByText(/Failure: pageserver/).waitFor();
  await page.getByRole("button", { name: "Time range" }).click();
  await page.getByRole("list", { name: "Server log" }).waitFor();
  const saved = page.waitForEvent("download");
  await page.getByRole("button", { name: "Download log" }).click();
  assert.match(await readFile(await (await saved).path(), "utf8"), /LOG: {2}database system is ready/);
  await shoot("server-log");
  assert.deepEqual(await faults(page), []);
}
await browser.close();
