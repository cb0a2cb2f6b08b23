// `node test/csv-import.mjs --tables URL --files DIR`: imports CSV files on the Tables screen of a real cluster.
// test_runner/tests/test_import_csv.py starts it, provides the files and the table `people`, and checks the rows.
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { faults, launch } from "../browser.mjs";

const { values: options } = parseArgs({ options: { tables: { type: "string" }, files: { type: "string" } } });
const browser = await launch();
const page = await browser.newPage({ viewport: { width: 1366, height: 768 }, reducedMotion: "reduce" });
page.setDefaultTimeout(60_000);
const dialog = page.getByRole("dialog");
const submit = dialog.getByRole("button", { name: "Import", exact: true });

async function chooseFile(name) {
  await page.goto(options.tables);
  await page.getByRole("button", { name: "Import", exact: true }).click();
  await dialog.locator("input[type=file]").setInputFiles(`${options.files}/${name}`);
}

/** Waits for an open question, which must be visible and block the import, and answers it. */
async function answer(question, choice) {
  const select = dialog.getByRole("combobox", { name: question });
  await select.locator("option", { hasText: "Choose" }).waitFor({ state: "attached" });
  assert.ok(await select.isVisible());
  assert.ok(await submit.isDisabled());
  await select.selectOption(choice);
}

async function answersEachKindOfQuestion() {
  await chooseFile("Ambiguous.csv");
  await answer("Encoding", "Łódź (Central European)");
  await answer('Decimal separator of column "population"', "54401 (decimal comma)");
  assert.deepEqual(await faults(page), []);
  await answer('Date order of column "founded"', "3 February 65");
  await answer('Century of column "founded"', "1900 to 1999: 3 February 1965");
  await answer('Missing values of column "area"', "Import n/a as NULL");
  await dialog.getByLabel("Type of zip").selectOption("text");
  await submit.click();
  await page.getByRole("heading", { name: "ambiguous" }).waitFor();
  await page.getByRole("button", { name: "Revert" }).waitFor();
}

async function addsToATableAfterTheSessionHasExpired() {
  const inspection = page.waitForRequest("**/csv/import");
  await chooseFile("people.csv");
  const session = (await inspection).url().replace("/csv/import", "");
  await answer("Column names", "None: every line is a row");
  await dialog.getByRole("status").waitFor();
  await page.evaluate((path) => fetch(path, { method: "DELETE", headers: { "x-ogel-console": "1" } }), session);
  await dialog.getByLabel(/^Into/).selectOption("people");
  await answer("Column names", "None: use the table's column order");
  await submit.click();
  await page.getByText("3 rows were added").waitFor();
}

async function namesTheLineOfAnError() {
  await chooseFile("invalid.csv");
  await dialog.getByLabel(/^Into/).selectOption("people");
  await submit.click();
  await dialog.getByText(/^Line 3: null value/).waitFor();
}

async function doesNotDenyACommitWhoseResponseIsLost() {
  await chooseFile("unheard.csv");
  await page.route("**/run", async (route) => {
    if (!route.request().postDataJSON().sql.endsWith("COMMIT")) return route.continue();
    await route.fetch();
    await route.abort();
  });
  await submit.click();
  await dialog.getByText("The outcome is unknown").waitFor();
}

async function commitsNothingAfterCancel() {
  await chooseFile("cancelled.csv");
  await page.route("**/csv/import", async (route) => {
    if (!route.request().postDataJSON().load) return route.continue();
    await route.fetch();
    await dialog.getByRole("button", { name: "Cancel" }).click();
  });
  await submit.click();
  await dialog.getByText("Cancelled: nothing was imported").waitFor();
}

try {
  await answersEachKindOfQuestion();
  await addsToATableAfterTheSessionHasExpired();
  await namesTheLineOfAnError();
  await doesNotDenyACommitWhoseResponseIsLost();
  await commitsNothingAfterCancel();
} catch (error) {
  console.error(await page.locator("body").textContent());
  throw error;
} finally {
  await browser.close();
}
