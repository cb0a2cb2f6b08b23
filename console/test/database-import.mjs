// `node test/database-import.mjs TABLES_URL TABLES_URL DIRECTORY SOURCE KEY`: imports dumps into one project of a real
// cluster, and a running server into another. test_runner/tests/test_import.py starts it, and checks the rows.
import assert from "node:assert/strict";
import { faults, launch } from "../browser.mjs";

const [forFiles, forServer, directory, source, key] = process.argv.slice(2);
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
page.setDefaultTimeout(90_000);
const dialog = page.getByRole("dialog");
const press = (name) => dialog.getByRole("button", { name, exact: true }).click();

async function openDialog(tables) {
  await page.goto(tables);
  await page.getByRole("button", { name: "Import", exact: true }).click();
}

async function importFile(name) {
  await openDialog(forFiles);
  await dialog.locator("input[type=file]").setInputFiles(`${directory}/${name}`);
  await press("Import");
}

try {
  await page.goto(forFiles);
  await page.getByLabel("API key").fill(key);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Import", exact: true }).waitFor();

  await importFile("truncated.sql");
  await dialog.getByText("Nothing was imported").waitFor();
  await dialog.getByText(/dump is truncated/).waitFor();
  await dialog.getByText("Cleaning up.").waitFor({ state: "detached" });

  await importFile("shop.dump");
  await dialog.getByText("1,475 rows were imported").waitFor();
  await dialog.getByRole("region", { name: "Left out" }).getByText("CREATE FOREIGN DATA WRAPPER").waitFor();
  if (process.env.OGEL_SCREENSHOT) await page.screenshot({ path: process.env.OGEL_SCREENSHOT });
  assert.deepEqual(await faults(page), []);
  await press("Reset main to this branch");
  await page.getByRole("link", { name: "keyless" }).waitFor();

  await openDialog(forServer);
  await press("From a running server");
  await dialog.getByLabel("Connection string").fill(source);
  await press("Import");
  await dialog.getByText("Changes are replicated").waitFor();
  // The import continues without the page.
  await openDialog(forServer);
  await press("From a running server");
  await dialog.getByLabel("back to the source").check();
  await press("Make the source read-only and cut over");
  await press("Reset main to this branch");
  await page.getByRole("link", { name: "live" }).waitFor();
} catch (error) {
  console.error(await page.locator("body").textContent());
  throw error;
} finally {
  await browser.close();
}
