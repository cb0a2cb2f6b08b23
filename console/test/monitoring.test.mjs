import assert from "node:assert/strict";
import { test } from "node:test";
import { startConsole } from "./console.mjs";

const console = startConsole();

const first = async () => (await console.fixture("/ogel/v1/overview?limit=1")).projects[0].id;

test("a database that slept is said to have slept, not to have had no connections", async () => {
  const page = await console.open(`/projects/${await first()}/monitoring?minutes=20160`);
  await page.getByRole("button", { name: "Connections as a table" }).click();
  const table = page.getByRole("grid", { name: "Connections over time" });
  await table.locator('[data-row="0"]').press("End");
  await table.getByRole("gridcell", { name: "suspended" }).first().waitFor();
  await page.getByRole("button", { name: "Size (no templates) as a table" }).click();
  const data = page.getByRole("grid", { name: "Size (no templates) over time" });
  await data.getByRole("gridcell", { name: /MB/ }).first().waitFor();
  assert.equal(await data.getByRole("gridcell", { name: "suspended" }).count(), 0, "its data stays while it sleeps");
});

test("before a branch was made it did not sleep", async () => {
  const project = await first();
  const page = await console.open("/");
  const made = new Date(Date.now() - 7_200_000).toISOString();
  await page.route(`**/ogel/v1/projects/${project}/branches`, async (route) => {
    const { branches } = await (await route.fetch()).json();
    await route.fulfill({ json: { branches: branches.map((branch) => ({ ...branch, created_at: made })) } });
  });
  await page.route("**/series?*", async (route) => {
    const answer = await (await route.fetch()).json();
    answer.values.awake.fill(0);
    answer.values.clients.fill(null);
    await route.fulfill({ json: answer });
  });
  await page.goto(`${console.url}/projects/${project}/monitoring?minutes=1440`);
  await page.getByRole("button", { name: "Connections as a table" }).click();
  const table = page.getByRole("grid", { name: "Connections over time" });
  await table.getByRole("gridcell", { name: "suspended" }).first().waitFor();
  await table.locator('[data-row="0"]').press("End");
  await table.getByRole("gridcell", { name: "unknown" }).first().waitFor();
});

test("the charts go on by themselves, with one cursor, and wake nobody", async () => {
  const page = await console.open(`/projects/${await first()}/monitoring`, { hasClock: true });
  const charts = page.getByRole("img", { name: /^(?!.*no data).*at least/ });
  await charts.nth(8).waitFor();
  const asked = [];
  page.on("request", (request) => asked.push(`${request.method()} ${new URL(request.url()).pathname.split("/").pop()}`));
  await page.clock.runFor(31_000);
  assert.equal(asked.filter((one) => one === "GET series").length, 3);
  assert.deepEqual(asked.filter((one) => !/^GET (series|branches|health)$/.test(one)), []);
  await charts.first().evaluate((chart) => chart.scrollIntoView());
  const box = await charts.first().boundingBox();
  await page.mouse.move(box.x + 100, box.y + 60);
  await page.mouse.move(box.x + 140, box.y + 60);
  await page.clock.runFor(100);
  assert.equal(await page.locator(".u-cursor-x:not(.u-off)").count(), 9);
});

test("when the server goes away, the charts stay, and say how old they are", async () => {
  const page = await console.open(`/projects/${await first()}/monitoring`, { hasClock: true });
  const chart = page.getByRole("img", { name: /^Connections/ });
  await chart.waitFor();
  await page.route("**/ogel/v1/**", (route) => route.abort());
  await page.clock.runFor(11_000);
  await page.getByText("the control plane cannot be reached").first().waitFor();
  assert.ok(await chart.isVisible());
});
