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

test("a measurement survives another screen, and the findings do not contradict it", async () => {
  const { projects } = await console.fixture("/ogel/v1/overview?limit=1");
  const page = await console.open(`/projects/${projects[0].id}/advice`);
  await page.route("**/ogel/v1/**/advice", (route) =>
    route.fulfill({ json: { findings: [], notes: [], incomplete: [] } }),
  );
  await page.getByRole("button", { name: "Measure indexes" }).click();
  await page.getByRole("link", { name: "Overview" }).click();
  await page.getByRole("heading", { name: "Branches", exact: true }).waitFor();
  await page.getByRole("link", { name: "Advice" }).click();
  await page.getByRole("region", { name: "Measured indexes" }).getByText("CREATE INDEX CONCURRENTLY").waitFor();
  await page.getByRole("heading", { name: "No other findings" }).waitFor();
});
