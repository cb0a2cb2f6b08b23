// `node test/on-call.mjs URL PROJECT KEY PID`: with an on-call key, terminates the blocking session with that process ID,
// and opens every offered screen. test_runner/tests/test_on_call.py starts it.
import assert from "node:assert/strict";
import { faults, launch } from "../browser.mjs";

const [home, project, key, pid] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
const errors = [];
page.on("pageerror", (error) => errors.push(error.stack));
page.on("response", (response) => response.status() === 403 && errors.push(response.url()));
await page.goto(home);
await page.getByLabel("API key").fill(key);
await page.keyboard.press("Enter");
await page.locator(`a[href="/projects/${project}"]`).click();

const blocker = page.getByRole("listitem").filter({ hasText: "Blocks 1 session" });
await blocker.getByText(`process ${pid}`).waitFor();
await page.getByText(`waits for process ${pid}`).waitFor();
assert.deepEqual(await faults(page), []);
if (process.env.OGEL_SCREENSHOT) await page.screenshot({ path: process.env.OGEL_SCREENSHOT });
await blocker.getByRole("button", { name: "Terminate session" }).click();
await page.getByRole("dialog").getByRole("button", { name: "Terminate session" }).click();
await blocker.waitFor({ state: "detached" });

const links = page.getByRole("navigation").getByRole("link");
const screens = new Map(await links.evaluateAll((all) => all.map((link) => [link.text, link.href])));
assert.deepEqual(
  ["Queries", "Monitoring", "Server log", "SQL", "Tables", "Connect", "Branches"].filter((name) => screens.has(name)),
  ["Queries", "Monitoring", "Server log"],
);
for (const address of screens.values()) {
  await page.goto(address, { waitUntil: "networkidle" });
  const changes = page.getByRole("button", { name: /^(Create|Set|Connect|Measure|Delete)\b/, disabled: false });
  assert.deepEqual(await changes.allTextContents(), [], address);
}
assert.deepEqual(errors, []);
await browser.close();
