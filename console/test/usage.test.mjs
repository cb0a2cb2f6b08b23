import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { root } from "../bundle.mjs";
import { startConsole } from "./console.mjs";

const console = startConsole();

const line = { day: "2026-12-31", project: "calm-river-01234567", project_name: 'a, "b"', branch: "br-a-b-c" };
const AMOUNTS = { awake_s: 7200, cpu_ms: 3_600_000, memory_mib_s: 3_433_228, data_kib_h: 1_953_125, sent_bytes: 1_500_000_000 };
const all = Object.entries(AMOUNTS).map(([meter, amount]) => ({ ...line, meter, amount, cost: "0.500000000001" }));

/** A page whose bill is known. */
async function openBill(path = "/usage?month=2026-12", lines = all) {
  const page = await console.open("/log");
  const bill = { from: "2026-12-01T00:00:00Z", to: "2027-01-01T00:00:00Z", currency: "USD", cost: "2.500000000005", lines };
  await page.route("**/ogel/v1/usage*", (route) => route.fulfill({ json: bill }));
  await page.goto(console.url + path);
  return page;
}

const cells = async (row) => (await row.getByRole("gridcell").allTextContents()).map((text) => text.replaceAll("\u00a0", " "));

test("amounts are told in hours and gigabytes", async () => {
  const page = await openBill();
  const row = page.getByRole("grid", { name: "Usage by project" }).locator(".table-row");
  await row.waitFor();
  assert.deepEqual(await cells(row), ['a, "b"', "2 h", "1 vCPU h", "1 GB h", "2 GB h", "1.5 GB", "$2.50"]);
});

test("what is less than an hour is told in minutes", async () => {
  const page = await openBill(undefined, all.map((line) => ({ ...line, amount: line.amount / 50 })));
  const row = page.getByRole("grid", { name: "Usage by project" }).locator(".table-row");
  await row.waitFor();
  assert.deepEqual((await cells(row)).slice(1, 5), ["2.4 min", "1.2 vCPU min", "1.2 GB min", "2.4 GB min"]);
});

test("the file has what `ogel usage --focus` prints", async () => {
  const page = await openBill();
  const download = page.waitForEvent("download");
  await page.getByRole("button", { name: "Download CSV" }).click();
  const [head, first, ...rest] = (await readFile(await (await download).path(), "utf8")).split("\n");
  const program = await readFile(`${root}/../ogel/src/commands/usage.rs`, "utf8");
  assert.equal(head, program.match(/const COLUMNS: &str = "(.*)";/)[1]);
  assert.equal(
    first,
    '0.500000000001,local,OgelBase,USD,2027-01-01T00:00:00Z,2026-12-01T00:00:00Z,Usage,,Time awake,2027-01-01T00:00:00Z,2026-12-31T00:00:00Z,7200,Seconds,' +
      '0.500000000001,0.500000000001,OgelBase,OgelBase,0.500000000001,7200,Seconds,br-a-b-c,Databases,OgelBase,OgelBase,awake_s,calm-river-01234567,"a, ""b"""',
  );
  assert.equal(rest.length, all.length, "a line each, and the end of the last one");
  assert.ok(rest[0].includes(",3600.000,Seconds,") && rest[3].includes(",1500000000,B,"), rest.join("\n"));
});

test("months go back as far as somebody wants, and not into the future", async () => {
  const { projects } = await console.fixture("/ogel/v1/overview?limit=1");
  const page = await console.open(`/projects/${projects[0].id}/usage`);
  await page.getByRole("tab", { name: "By branch" }).waitFor();
  assert.ok(await page.getByRole("button", { name: "Next month" }).isDisabled());
  for (let count = 0; count < 5; count++) await page.getByRole("button", { name: "Previous month" }).click();
  await page.getByRole("heading", { name: "Nothing was used in" }).waitFor();
  await page.reload();
  await page.getByRole("heading", { name: "Nothing was used in" }).waitFor();
});

test("history and backups are shown beside the logical size, or as unknown with the cause", async () => {
  const page = await console.open("/log");
  const measured = { measured_at: new Date().toISOString() };
  const projects = [{ project: "p", project_name: "shop", is_deleted: false, logical_bytes: 1e9, history_bytes: 3e9, wal_bytes: 2e9, backup_bytes: null }];
  const storage = { projects, logical: measured, history: measured, backups: { error: "could not query the backup service" } };
  await page.route("**/ogel/v1/usage*", (route) => route.fulfill({ json: { currency: "USD", cost: "0", lines: [], storage } }));
  await page.goto(`${console.url}/usage`);
  const section = page.getByRole("region", { name: "Stored now" });
  await section.getByText("could not query the backup service").waitFor();
  assert.deepEqual(await cells(section.getByRole("row").last()), ["shop ", "1 GB", "3 GB", "2 GB", "unknown", "unknown"]);
});
