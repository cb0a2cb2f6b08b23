import assert from "node:assert/strict";
import { test } from "node:test";
import { faults } from "../browser.mjs";
import { copied, startConsole } from "./console.mjs";

const console = startConsole();

const first = async () => (await console.fixture("/ogel/v1/overview?limit=1")).projects[0];
const asleep = async () => (await console.fixture("/ogel/v1/overview")).projects.find((project) => project.state === "asleep");

test("a project tells why it is awake, and until when", async () => {
  const { id, reason, outlook } = await first();
  const page = await console.open(`/projects/${id}`);
  const state = page.getByRole("region", { name: "State" });
  await state.waitFor();
  const text = await state.textContent();
  assert.ok(text.includes(`Running because ${reason}`), text);
  assert.ok(text.includes(outlook.because), text);
});

test("a database that stays awake for a vacuum says so", async () => {
  const { id } = await first();
  const page = await console.open("/");
  const [why] = await console.fixture(`/ogel/v1/projects/${id}/why`);
  const busy = "`VACUUM public.orders` has been running since 14:22, and may until 15:30";
  await page.route(`**/ogel/v1/projects/${id}/why`, (route) => route.fulfill({ json: [{ ...why, busy }] }));
  await page.goto(`${console.url}/projects/${id}`);
  await page.getByText("Suspension is delayed because VACUUM public.orders has been running since 14:22, and may until 15:30.").waitFor();
});

test("a project that cannot start says so in all places, and leads to the setting", async () => {
  const { id, name } = (await console.fixture("/ogel/v1/overview")).projects.find((project) => project.trouble);
  const why = /^Failed to start since .*: shared_buffers is too large for this host/;
  const page = await console.open("/");
  const state = page.getByRole("row", { name }).getByRole("link", { name: /Failed to start/ }).filter({ visible: true });
  assert.match(await state.locator("[title]").getAttribute("title"), why);
  await state.click();
  await page.getByRole("heading", { name: "Settings", exact: true }).waitFor();
  for (const [path, place] of [["", page.getByRole("region", { name: "State" })], ["/branches", page.getByRole("complementary", { name: "Details" })]]) {
    await page.goto(`${console.url}/projects/${id}${path}`);
    const text = place.getByText("shared_buffers is too large for this host");
    await text.waitFor();
    assert.match(await text.textContent(), why);
    await place.getByRole("link", { name: "Open its settings" }).click();
    await page.getByRole("region", { name: "PostgreSQL settings" }).or(page.getByText("PostgreSQL settings")).first().waitFor();
  }
});

test("when the server goes away, what is known stays, and says how old it is", async () => {
  const { id } = await first();
  const page = await console.open(`/projects/${id}`, { hasClock: true });
  await page.getByRole("region", { name: "State" }).waitFor();
  await page.route("**/ogel/v1/**", (route) => route.abort());
  await page.clock.runFor(11_000);
  await page.getByText("the control plane cannot be reached").first().waitFor();
  assert.ok(await page.getByRole("region", { name: "State" }).isVisible());
  await page.unroute("**/ogel/v1/**");
  await page.clock.runFor(11_000);
  await page.getByText("the control plane cannot be reached").first().waitFor({ state: "detached" });
});

test("a test of the connection tells whether the database was woken for it", async () => {
  const { id } = await asleep();
  const page = await console.open(`/projects/${id}/connect`);
  await page.getByRole("button", { name: "Test connection" }).click();
  // The first one waits for the fixtures' own PostgreSQL to be made.
  await page.getByText("The compute was woken for this test.").waitFor({ timeout: 60_000 });
  await page.getByRole("button", { name: "Test connection" }).click();
  await page.getByText("The compute was already running.").waitFor();
});

test("a role whose password nobody knows gets a new one", async () => {
  const { id } = await first();
  const page = await console.open(`/projects/${id}/connect?role=made_by_sql`);
  await page.getByText(/^postgresql:\/\/made_by_sql\.ep-[\w-]+@/).waitFor();
  await page.getByRole("button", { name: "Set new password" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Set new password" }).click();
  await page.getByRole("button", { name: "Copy URL" }).click();
  await page.getByText("Copied").waitFor();
  assert.match(await copied(page), /^postgresql:\/\/made_by_sql\.ep-[\w-]+:\w{16}@/);
});

test("every screen passes axe, wide and narrow, light and dark", async () => {
  const { id } = await first();
  const menu = await console.open(`/projects/${id}`);
  await menu.getByRole("navigation").getByRole("link", { name: "Settings", exact: true }).waitFor();
  const links = await menu.getByRole("navigation").getByRole("link").all();
  const paths = await Promise.all(links.map((link) => link.getAttribute("href")));
  assert.ok(paths.length >= 3);
  for (const path of [...paths, "/usage", "/log", "/operator"]) {
    for (const [width, colorScheme] of [[1440, "light"], [390, "dark"]]) {
      const page = await console.open(path, { viewport: { width, height: 900 }, colorScheme, reducedMotion: "reduce" });
      await page.getByRole("heading", { level: 1 }).first().waitFor();
      await page.waitForLoadState("networkidle");
      assert.deepEqual(await faults(page), [], `${path} at ${width}, ${colorScheme}`);
      await page.context().close();
    }
  }
});
