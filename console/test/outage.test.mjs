import assert from "node:assert/strict";
import { test } from "node:test";
import { startConsole } from "./console.mjs";

const console = startConsole();

test("every screen shows a failure as text, and only the affected screen an omission", async () => {
  const page = await console.open("/usage");
  const banner = page.getByRole("region", { name: "Outage" });
  await page.getByRole("heading", { name: "Usage" }).waitFor();
  assert.equal(await banner.count(), 0);
  const failure = { check: "compute", subject: "<b>shop</b>", status: "failed", detail: "it does not start" };
  await page.route("**/ogel/v1/health", (route) => route.fulfill({ json: { healthy: false, findings: [failure] } }));
  await page.route("**/ogel/v1/overview*", async (route) =>
    route.fulfill({ response: await route.fetch(), headers: { "ogel-omitted": "sizes" } }),
  );
  await page.goto(console.url);
  await banner.getByText("omits sizes").waitFor();
  await page.unrouteAll({ behavior: "wait" });
  await page.getByRole("link", { name: "Operations" }).click();
  await banner.getByText("omits sizes").waitFor({ state: "detached" });
  await banner.getByText("<b>shop</b>").waitFor();
});
