// One page of the console on a real cluster, for all tests of a file. test_runner/tests/test_console.py sets the variables.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { after, afterEach } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { launch } from "../browser.mjs";

const { OGEL_TEST_CONSOLE: home, OGEL_TEST_KEY: key, OGEL_TEST_PSQL: program } = process.env;
export const { OGEL_TEST_PROJECT: project, OGEL_TEST_URL: ownerUrl } = process.env;

const browser = await launch();
after(() => browser.close());
const errors = [];

/** A page that has logged in. Its time zone is not the cluster's. */
export async function logIn(apiKey) {
  const context = await browser.newContext({
    baseURL: home,
    viewport: { width: 1280, height: 800 },
    reducedMotion: "reduce",
    timezoneId: "Asia/Kolkata",
    permissions: ["clipboard-read", "clipboard-write"],
  });
  const opened = await context.newPage();
  opened.setDefaultTimeout(60_000);
  opened.on("pageerror", (error) => errors.push(error.stack));
  await opened.goto(`/projects/${project}/queries?minutes=60`);
  await opened.getByLabel("API key").fill(apiKey);
  await opened.keyboard.press("Enter");
  await opened.getByRole("navigation").waitFor();
  return opened;
}

export const page = await logIn(key);
export const dialog = page.getByRole("dialog");
export const results = page.getByRole("region", { name: "Results" });
export const button = (name, within = page) => within.getByRole("button", { name, exact: typeof name === "string" });

page.on("dialog", (prompt) => prompt.accept());
afterEach(async (context) => {
  const { passed } = context;
  if (!passed) console.log(`${context.name}: the page shows\n${await page.locator("main").innerText()}`);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  // A failed test can leave dialogs and unsaved changes, which would fail the next one.
  if (!passed) await page.goto(`/projects/${project}/queries?minutes=60`);
  else if (await dialog.isVisible()) await page.keyboard.press("Escape");
  assert.deepEqual(errors.splice(0), []);
});

/** Opens a screen of the project without loading the page again. */
export async function open(path) {
  await page.evaluate((to) => {
    history.pushState(null, "", to);
    dispatchEvent(new PopStateEvent("popstate"));
  }, `/projects/${project}/${path}`);
}

export async function api(method, path, body) {
  const headers = { authorization: `Bearer ${key}`, "content-type": "application/json" };
  const response = await fetch(new URL(path, home), { method, headers, body: body && JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, text);
  return JSON.parse(text);
}

export async function psql(sql, url = ownerUrl) {
  return (await promisify(execFile)(program, [url, "-XAtqc", sql])).stdout.trim();
}

/** Polls a condition on the server. */
export async function until(condition) {
  for (let polls = 0; !(await condition()); polls++) {
    assert.ok(polls < 400, `this never became true: ${condition}`);
    await setTimeout(250);
  }
}

/** Starts a client that runs until the test ends. */
export function startClient(sql, url = ownerUrl) {
  const client = execFile(program, [url, "-XAtq", "-v", "ON_ERROR_STOP=1"]);
  client.stdin.write(`${sql}\n`);
  after(() => client.kill());
  return client;
}

export async function write(sql, on = page) {
  await on.getByRole("textbox", { name: "SQL" }).click();
  await on.keyboard.press("Control+a");
  await on.keyboard.insertText(sql);
}

export async function runAll(sql, on = page) {
  await write(sql, on);
  await button("Run all", on).click();
}
