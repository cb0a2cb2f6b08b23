import assert from "node:assert/strict";
import { test } from "node:test";
import { projects } from "../fixtures/projects.mjs";
import { startConsole } from "./console.mjs";

const console = startConsole();

test("a masked project shows its rules, its age and a failed refresh", async () => {
  const page = await console.open(`/projects/${projects[0].id}/masking`);
  await page.getByRole("alert").getByText("customers.phone").waitFor();
  assert.match(await page.locator("main time").textContent(), /^3 h/);
  await page.getByLabel("Search the rules").fill("null");
  await page.getByRole("gridcell", { name: "keep" }).waitFor({ state: "detached" });
  assert.deepEqual(await page.getByRole("gridcell").allInnerTexts(), ["public.customers", "<b>notes</b>", "null"]);
  await page.getByRole("button", { name: "Refresh now" }).click();
  await page.getByText("reading the schema").waitFor();
});
