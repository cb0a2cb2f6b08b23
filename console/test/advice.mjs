// `node test/advice.mjs --screen URL`: measures indexes on the Advice screen of a real cluster.
// test_runner/tests/test_advice.py starts it, and provides the table, the statement and OGEL_API_KEY.
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { faults, launch } from "../browser.mjs";

const { values: options } = parseArgs({ options: { screen: { type: "string" } } });
const browser = await launch();
try {
  const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
  page.setDefaultTimeout(60_000);
  const sql = (name) => page.getByRole("region", { name }).textContent();
  await page.goto(options.screen);
  await page.getByLabel("API key").fill(process.env.OGEL_API_KEY);
  await page.getByRole("button", { name: "Log in" }).click();
  assert.equal(await sql("SQL of finding 1"), "DROP INDEX CONCURRENTLY public.orders_id_idx;");
  await page.getByRole("button", { name: "Measure indexes" }).click();
  assert.equal(await sql("SQL of index 1"), "CREATE INDEX CONCURRENTLY ON public.orders (total);");
  assert.deepEqual(await faults(page), []);
} finally {
  await browser.close();
}
