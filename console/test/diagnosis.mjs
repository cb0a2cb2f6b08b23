// `node test/diagnosis.mjs --project URL --findings JSON [--out DIR]`: reads past incidents in a real cluster's console.
// test_runner/tests/test_diagnosis.py stages them, and passes the texts that each cause must show.
// It logs in with OGEL_API_KEY.
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { faults, launch, visit } from "../browser.mjs";

const string = { type: "string" };
const { values: options } = parseArgs({ options: { project: string, findings: string, out: string } });
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1366, height: 1100 }, reducedMotion: "reduce" });
page.setDefaultTimeout(60_000);
const errors = [];
page.on("pageerror", (error) => errors.push(error));

async function check(name) {
  if (options.out) await page.screenshot({ path: `${options.out}/${name}.png` });
  assert.deepEqual(await faults(page), []);
}

try {
  await page.goto(`${options.project}/monitoring`);
  await page.getByLabel("API key").fill(process.env.OGEL_API_KEY);
  await page.getByRole("button", { name: "Log in" }).click();
  for (const [cause, texts] of Object.entries(JSON.parse(options.findings))) {
    const shown = await page.locator(`[data-cause="${cause}"]`).first().textContent();
    for (const text of texts) assert.ok(shown.includes(text), `${cause}: ${shown} lacks ${text}`);
  }
  await check("monitoring");
  assert.equal(await page.locator(".load img").count(), 0, "an application's name became markup");

  // The project did not exist at the start of the hour.
  const box = await page.getByRole("img", { name: /^Load/ }).boundingBox();
  await page.mouse.move(box.x + 5, box.y + 20);
  await page.mouse.down();
  await page.mouse.move(box.x + box.width / 4, box.y + 20);
  await page.mouse.up();
  await page.getByText("This period has no samples.").waitFor();
  await page.getByRole("button", { name: "Clear selection" }).click();
  await page.locator('[data-cause="lock_queue"]').first().getByRole("button").click();
  await page.getByRole("button", { name: "Clear selection" }).waitFor();
  await page.getByRole("button", { name: "Blockers" }).click();
  await page.getByRole("grid", { name: "Blockers" }).getByText("idle in transaction").first().waitFor();

  await visit(page, `${options.project}/queries`);
  await page.getByRole("button", { name: "1 hour" }).click();
  const scan = page.getByRole("grid", { name: "Completed statements" }).getByText("WHERE customer");
  await scan.waitFor();
  await check("queries");
  await scan.click();
  await page.getByRole("dialog").getByRole("button", { name: "Open in SQL" }).waitFor();
  assert.deepEqual(errors, []);
} finally {
  await browser.close();
}
