import assert from "node:assert/strict";
import { test } from "node:test";
import { startConsole } from "./console.mjs";

const console = startConsole();
const HOUR = 3_600_000;

/** The restore screen of a branch that may be taken back. */
async function open(query = "", options) {
  const { id } = (await console.fixture("/ogel/v1/overview?limit=2")).projects[1];
  const { branches } = await console.fixture(`/ogel/v1/projects/${id}/branches`);
  const branch = branches.find((one) => one.name === "preview/pr-600");
  const page = await console.open(`/projects/${id}/restore?branch=${branch.id}${query}`, options);
  const slider = page.getByRole("slider", { name: "Recovery target" });
  await slider.waitFor();
  return { project: id, branch, page, slider, moment: async () => Number(await slider.getAttribute("aria-valuenow")) * 1000 };
}

test("the last change is found to the second, and what it did is seen before anything is taken back", async () => {
  const { page, moment } = await open(`&at=${new Date(Date.now() - HOUR).toISOString()}`);
  const before = await moment();
  await page.getByRole("button", { name: "Before the last change" }).click();
  await page.getByText("Just before the change of").waitFor();
  const last = await moment();
  assert.ok(last < before);
  // From the change before, the next one is the same, at any zoom.
  const isMoved = (from) => page.waitForFunction((from) => Number(document.querySelector("[role=slider]").ariaValueNow) * 1000 !== from, from);
  await page.getByRole("button", { name: "Before the last change" }).click();
  await isMoved(last);
  const earlier = await moment();
  assert.ok(earlier < last);
  await page.getByRole("button", { name: "Minute" }).click();
  await page.getByRole("button", { name: "Next change" }).click();
  await isMoved(earlier);
  assert.ok(Math.abs((await moment()) - last) <= 1000);
  await page.getByRole("button", { name: "Preview data" }).click();
  const row = (name) => page.getByRole("row", { name });
  await row(/^log_lines 3,734 2,500 −1,234/).waitFor({ timeout: 60_000 });
  await row(/^coupons 2 absent −2/).waitFor();
  await row(/^customers 5,000 5,000 same/).waitFor();
  await page.getByRole("tab", { name: "Schema" }).click();
  await page.getByText("+    email text,").waitFor();
  // A table that is gone since can still be read.
  await page.getByRole("tab", { name: "Tables: 4 of 8 differ" }).click();
  await page.getByRole("button", { name: "Read public.coupons of then" }).click();
  await page.getByRole("button", { name: "Run", exact: true }).click();
  await page.getByText("SUMMER").waitFor();
});

test("taking a branch back keeps what it was under a name, and can be undone", async () => {
  const { branch, page, moment } = await open(`&at=${new Date(Date.now() - 5 * HOUR).toISOString()}`);
  const sent = [];
  page.on("request", (request) => request.url().endsWith("/restore") && request.method() === "POST" && sent.push(request.postDataJSON()));
  await page.getByRole("button", { name: "Restore preview/pr-600" }).click();
  const dialog = page.getByRole("dialog");
  const name = await dialog.getByRole("textbox").inputValue();
  await dialog.getByRole("button", { name: "Restore preview/pr-600" }).click();
  await page.getByRole("button", { name: "Undo", exact: true }).click();
  await page.getByRole("status").getByText(/undone-/).waitFor();
  const [back, undone] = sent;
  assert.equal(Math.round(Date.parse(back.source_timestamp) / 1000) * 1000, await moment());
  assert.deepEqual([back.source_branch_id, back.preserve_under_name], [branch.id, name]);
  assert.equal(undone.source_branch_id, name);
  assert.equal(undone.source_timestamp, undefined);
  assert.match(undone.preserve_under_name, /undone/);
});

test("an undone restore names the time of the preserved state", async () => {
  const { page } = await open("", { hasClock: true, timezoneId: "UTC" });
  const now = Date.now();
  await page.getByRole("button", { name: "Restore preview/pr-600" }).click();
  await page.clock.setFixedTime(now);
  await page.getByRole("dialog").getByRole("button", { name: "Restore preview/pr-600" }).click();
  const undo = page.getByRole("button", { name: "Undo", exact: true });
  await undo.waitFor();
  await page.clock.setFixedTime(now + 10 * 60_000);
  await undo.click();
  const shown = await page.getByRole("status").getByText(/undone-/).locator("..").textContent();
  assert.match(shown, new RegExp(`as it was at .*${new Date(now).toISOString().slice(11, 16)}\\.`));
});

test("the moment right before much was deleted is a click away, with what others wrote until then", async () => {
  const { project, branch, page } = await open();
  const { losses } = await console.fixture(`/ogel/v1/projects/${project}/branches/${branch.id}/wal?from=${new Date(Date.now() - 4 * HOUR).toISOString()}`);
  // The fixtures delete 41 seconds after they last looked.
  const deletedAt = Date.parse(losses[0].at) + 41_000;
  await page.getByRole("button", { name: /: up to 12,300,000,000 rows may have been deleted$/ }).click();
  await page.getByText("Just before the largest change of that minute").waitFor();
  const before = deletedAt - Date.parse(new URL(page.url()).searchParams.get("at"));
  assert.ok(before > 0 && before < 1000, `${before} ms before it`);
});

test("what was compared before a restore is not shown after it", async () => {
  const { page } = await open(`&at=${new Date(Date.now() - 2 * HOUR).toISOString()}`);
  await page.getByRole("button", { name: "Preview data" }).click();
  const compared = page.getByRole("grid", { name: "Tables then and now" });
  await compared.waitFor({ timeout: 60_000 });
  await page.getByRole("button", { name: "Restore preview/pr-600" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Restore preview/pr-600" }).click();
  await page.getByRole("button", { name: "Undo", exact: true }).waitFor();
  assert.equal(await compared.count(), 0);
});

test("the keyboard moves the moment, and times that cannot be had change nothing", async () => {
  const { page, slider, moment } = await open();
  const before = await moment();
  await slider.press("ArrowLeft");
  const moved = await moment();
  assert.ok(moved < before);
  const time = page.getByLabel("Exact time");
  await time.fill("2001-01-01T00:00:00");
  await page.getByText("is too early: the history is kept from").waitFor();
  await time.fill("2099-01-01T00:00:00");
  await page.getByText("is too late: it is").waitFor();
  assert.equal(await moment(), moved);
  await slider.press("Home");
  const kept = await moment();
  await slider.press("ArrowLeft");
  assert.equal(await moment(), kept);
});

test("a wrong clock in front of the screen does not move the history", async () => {
  const { page } = await open("", { hasClock: true });
  await page.clock.setSystemTime(Date.now() + 30 * 24 * HOUR);
  await page.reload();
  const slider = page.getByRole("slider", { name: "Recovery target" });
  const end = Number(await slider.getAttribute("aria-valuemax")) * 1000;
  assert.ok(Math.abs(end - Date.now()) < 60_000, new Date(end).toISOString());
});

test("when the server goes away, the moment and its picture stay", async () => {
  const { page, moment } = await open();
  const before = await moment();
  await page.route("**/ogel/v1/**", (route) => route.abort());
  await page.getByRole("button", { name: "Before the last change" }).click();
  await page.getByText("The control plane cannot be reached").waitFor();
  assert.equal(await moment(), before);
  assert.ok(await page.getByRole("button", { name: "Restore preview/pr-600" }).isVisible());
});

test("the chart states its unit and its largest value", async () => {
  const { page } = await open();
  // The fixtures keep three days in 90 bars, and their largest transaction writes 95 MB.
  const [, minutes, megabytes] = (await page.getByText(/^WAL written per/).textContent()).match(/per (\d+) min.* (\d+(?:\.\d+)?) MB/);
  assert.equal(minutes, "48");
  assert.ok(Number(megabytes) >= 95, megabytes);
});
