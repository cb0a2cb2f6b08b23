import assert from "node:assert/strict";
import { test } from "node:test";
import { startConsole } from "./console.mjs";

const console = startConsole();

test("names in the advice stay text, and a measurement shows its figures", async () => {
  const { projects } = await console.fixture("/ogel/v1/overview?limit=1");
  const page = await console.open(`/projects/${projects[0].id}/advice`);
  await page.getByRole("heading", { name: "<b>a</b>" }).waitFor();
  await page.getByRole("button", { name: "Measure indexes" }).click();
  const result = page.getByRole("region", { name: "Measured indexes" }).getByRole("article");
  assert.match(await result.textContent(), /8,400.*CREATE INDEX CONCURRENTLY/);
  assert.doesNotMatch(await result.textContent(), /Estimate/);
});
