// `npm run pictures`: those of docs/console.md, from a cluster that is made for them; `npm run pictures -- tables log` makes these two.
// Needs a built OgelBase, Chromium and pngquant.
import { execFileSync } from "node:child_process";
import { mkdir, readFile, stat } from "node:fs/promises";
import { parseArgs } from "node:util";
import { faults, launch, visit } from "../browser.mjs";
import { root } from "../bundle.mjs";
import { startCluster } from "./cluster.mjs";
import { enterPast } from "./past.mjs";
import { block, fill, lose, trade } from "./shop.mjs";

const { values: options, positionals: names } = parseArgs({
  allowPositionals: true,
  options: {
    out: { type: "string", default: `${root}/../docs/console` },
    // Of all, at both widths: to look at, not to keep.
    all: { type: "boolean", default: false },
  },
});
const SIZES = { wide: { width: 1366, height: 768 }, narrow: { width: 390, height: 844 } };
const IN_MANUAL = ["projects", "branches", "sql", "import", "monitoring", "restore"];
const MOST_BYTES = 80_000;
const MOST_HEIGHT = 1100;
const MARGIN = 20;
const SLOW = { timeout: 60_000 };

const press = (page, name) => page.getByRole("button", { name, exact: true }).first().click();

async function runSql(page) {
  await page.getByRole("textbox", { name: "SQL" }).click();
  await page.keyboard.insertText(
    "-- Who has bought most this year?\nSELECT c.name, c.city, count(*) AS orders, sum(o.total) AS total\nFROM customers c JOIN orders o ON o.customer_id = c.id\nWHERE o.status = 'sent' AND o.created_at > '2026-01-01'\nGROUP BY c.id ORDER BY total DESC LIMIT 12;",
  );
  await page.keyboard.press("Control+Enter");
  await page.getByRole("grid", { name: "Result" }).waitFor(SLOW);
}

const SUPPLIERS = `Suppliers of 2026;;;
No;Company;Since;Discount
1;Müller & Söhne;14.03.2019;2,50
2;Café Zoë;02.11.2021;0,00
3;"Tea; Coffee Ltd.";28.02.2024;12,25
`;

async function chooseFile(page) {
  await press(page, "Import");
  await page.locator("input[type=file]").setInputFiles({ name: "Suppliers.csv", mimeType: "text/csv", buffer: Buffer.from(SUPPLIERS) });
  await page.getByRole("region", { name: "First rows" }).waitFor(SLOW);
}

async function look(page) {
  await press(page, "← Before the last change");
  await page.getByText("Just before the change of").waitFor(SLOW);
  await press(page, "Preview data");
  await page.getByRole("grid", { name: "Tables then and now" }).waitFor(SLOW);
}

async function logStatements(page) {
  await press(page, "Set slow-statement threshold");
  await page.getByLabel("New threshold").fill("1");
  await press(page, "Set threshold");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await page.getByRole("link", { name: "SQL", exact: true }).click();
  await runSql(page);
  await page.getByRole("link", { name: "Server log" }).click();
  await page.getByRole("list", { name: "Server log" }).getByText("GROUP BY c.id").first().waitFor(SLOW);
}

/** `isBlocked`: while a transaction is in the way of another. `hasLoss`: after a mistake. `from`: the text at the top. */
const SHOTS = [
  { name: "projects", path: "/" },
  { name: "create", path: "/", act: (page) => press(page, "Create project") },
  { name: "usage", path: "/usage" },
  { name: "operator", path: "/operator" },
  { name: "overview", path: "/projects/P" },
  { name: "connect", path: "/projects/P/connect" },
  { name: "branches", path: "/projects/P/branches?branch=B" },
  { name: "sql", path: "/projects/P/sql", act: runSql },
  { name: "tables", path: "/projects/P/tables" },
  { name: "import", path: "/projects/P/tables", act: chooseFile },
  { name: "rows", path: "/projects/P/tables?schema=public&table=orders" },
  { name: "monitoring", path: "/projects/P/monitoring?minutes=1440", from: "woken or restored" },
  { name: "roles", path: "/projects/P/roles" },
  { name: "server-log", path: "/projects/P/server-log", act: logStatements },
  { name: "log", path: "/projects/P/log" },
  { name: "settings", path: "/projects/P/settings" },
  { name: "queries", path: "/projects/P/queries", isBlocked: true },
  // Looking at a moment leaves its traces in the log.
  { name: "restore", path: "/projects/P/restore", act: look, hasLoss: true },
];

async function take(browser, home, { name, path, act, from }, size, colorScheme) {
  const context = await browser.newContext({ viewport: SIZES[size], colorScheme, reducedMotion: "reduce", locale: "en-GB", timezoneId: "UTC" });
  const page = await context.newPage();
  const found = [];
  page.on("console", (message) => message.type() === "error" && found.push(message.text()));
  await visit(page, new URL(path, home).href);
  await act?.(page);
  await page.waitForLoadState("networkidle");
  found.push(...(await faults(page)));
  const top = from ? (await page.getByText(from).boundingBox()).y - MARGIN : 0;
  const height = Math.round((await page.evaluate(() => document.documentElement.scrollHeight)) - top);
  await page.setViewportSize({ ...SIZES[size], height: Math.min(Math.max(height, 600), MOST_HEIGHT) });
  const file = `${options.out}/${[name, size === "narrow" && size, colorScheme === "dark" && colorScheme].filter(Boolean).join("-")}.png`;
  await page.evaluate((y) => scrollTo(0, y), top);
  await page.screenshot({ path: file });
  await context.close();
  execFileSync("pngquant", ["--force", "--strip", "--speed=1", "--nofs", "--output", file, "64", file]);
  const { size: bytes } = await stat(file);
  if (bytes > MOST_BYTES) found.push(`${bytes} bytes, ${MOST_BYTES} at most`);
  for (const fault of found) console.error(`${file}: ${fault}`);
  if (found.length > 0) process.exitCode = 1;
  return bytes;
}

execFileSync("pngquant", ["--version"]);
await readFile(`${root}/dist/index.html`);
await mkdir(options.out, { recursive: true });
const cluster = await startCluster();
const browser = await launch();
try {
  const shop = await fill(cluster);
  await trade(cluster, shop.id, 45);
  await enterPast(cluster, shop);
  let bytes = 0;
  for (const shot of SHOTS.filter(({ name }) => (names.length > 0 ? names.includes(name) : options.all || IN_MANUAL.includes(name)))) {
    const unblock = shot.isBlocked ? await block(cluster, shop.id) : undefined;
    if (shot.hasLoss) await lose(cluster, shop.id);
    const at = { ...shot, path: shot.path.replace("/P", `/${shop.id}`).replace("=B", `=${shop.branches.staging}`) };
    const looks = options.all ? ["wide light", "narrow light"] : ["wide light"];
    for (const one of looks) bytes += await take(browser, cluster.console, at, ...one.split(" "));
    await unblock?.();
  }
  console.log(`${options.out}: ${Math.round(bytes / 1000)} kB`);
} finally {
  await browser.close();
  await cluster.end();
}
