// `node test/password.mjs ADDRESS KEY`: Queries on a running local project that requires a password.
// test_runner/tests/test_console.py starts it.
import assert from "node:assert/strict";
import { launch } from "../browser.mjs";

const [address, key] = process.argv.slice(2);
const browser = await launch();
try {
  const page = await browser.newPage();
  await page.goto(address);
  await page.getByLabel("API key").fill(key);
  await page.keyboard.press("Enter");
  const outcome = page.getByRole("dialog").or(page.getByRole("alert")).or(page.getByText("Query statistics"));
  assert.match(await outcome.first().textContent({ timeout: 120_000 }), /postgres requires a password/);
} finally {
  await browser.close();
}
