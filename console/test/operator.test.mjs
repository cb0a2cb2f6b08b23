import assert from "node:assert/strict";
import { test } from "node:test";
import { copied, startConsole } from "./console.mjs";

const console = startConsole();

test("a key is shown once, and revoked for good", async () => {
  const page = await console.open("/operator");
  await page.getByRole("button", { name: "Create key" }).click();
  await page.getByRole("dialog").getByLabel("Name").fill("nightly");
  await page.keyboard.press("Enter");
  await page.getByRole("dialog", { name: "Key nightly" }).getByRole("button", { name: "Copy API key" }).click();
  await page.getByText("Copied").waitFor();
  const key = await copied(page);
  assert.match(key, /^ogel_/);
  await page.getByRole("button", { name: "Done" }).click();
  assert.ok(!(await page.content()).includes(key));
  await page.getByRole("button", { name: "Revoke key nightly" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revoke key" }).click();
  await page.getByRole("button", { name: "Revoke key nightly" }).waitFor({ state: "detached" });
});

test("a key is made for one project, with a right", async () => {
  const [project] = (await console.fixture("/ogel/v1/overview?limit=1")).projects;
  const page = await console.open("/operator");
  await page.getByRole("button", { name: "Create key" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel(/^Name/).fill("reports");
  await dialog.getByRole("combobox", { name: "Permission" }).selectOption("read");
  await dialog.getByLabel(/^Projects/).fill("nobody's");
  await page.keyboard.press("Enter");
  await dialog.getByText("No project is named nobody's").waitFor();
  await dialog.getByLabel(/^Projects/).fill(project.id);
  await page.keyboard.press("Enter");
  await page.getByRole("dialog", { name: "Key reports" }).waitFor();
  const made = (await console.fixture("/api/v2/api_keys")).find((key) => key.name === "reports");
  assert.deepEqual([made.right, made.projects], ["read", [project.id]]);
});

test("the owner's key stays, and the dialog says why", async () => {
  const page = await console.open("/operator");
  await page.getByRole("button", { name: "Revoke key local" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Revoke key" }).click();
  await page.getByRole("dialog").getByText("This is the key of the control plane's owner").waitFor();
});

test("whoever runs the installation hears of an old server, and of databases that do not start", async () => {
  const page = await console.open("/operator");
  const notice = page.getByText("17.11 has been out since 12 Nov 2026, with 3 security fixes");
  assert.doesNotMatch(await notice.textContent(), /update OgelBase/, "no such update may exist");
  await page.getByRole("status").filter({ hasText: "One database does not start:" }).getByRole("link").click();
  await page.getByRole("region", { name: "State" }).getByText("shared_buffers is too large for this host").waitFor();
});

test("databases are counted over all pages of the list", async () => {
  const { projects } = await console.fixture("/ogel/v1/overview?limit=5000");
  const awake = projects.filter((project) => project.state === "awake").length;
  const page = await console.open("/operator");
  await page.getByRole("region", { name: "Databases" }).getByText("of 1,000", { exact: true }).waitFor();
  const text = await page.getByRole("region", { name: "Databases" }).textContent();
  assert.ok(text.includes(`Running${awake}of 1,000`), text);
  assert.ok(text.includes(`Suspended${1000 - awake}`), text);
});

test("a restore drill is begun, runs alone, and tells how it went", async () => {
  const page = await console.open("/operator");
  const drills = page.getByRole("region", { name: "Restore tests" });
  await drills.getByText("The last restore test failed").waitFor();
  const begin = drills.getByRole("button", { name: "Run restore test" });
  await begin.click();
  // Narrow screens have the result in another place.
  const shown = (text) => drills.getByText(text).filter({ visible: true });
  await shown("Runs…").waitFor();
  assert.ok(await begin.isDisabled());
  await shown("Passed: 48 MB read").waitFor();
  assert.ok(await begin.isEnabled());
  assert.equal(await drills.getByText("The last restore test failed").count(), 0);
});

test("a test message reports whether it was delivered", async () => {
  const page = await console.open("/operator");
  const notifications = page.getByRole("region", { name: "Notifications" });
  await notifications.getByRole("grid").scrollIntoViewIfNeeded();
  await notifications.getByRole("button", { name: "Send test to team" }).click();
  await notifications.getByText("410 Gone").waitFor();
  await notifications.getByRole("button", { name: "Send test to on-call" }).click();
  await page.getByText("Sent a test message to on-call").waitFor();
  assert.equal(await notifications.getByText("410 Gone").count(), 0);
});

test("the state of the backups is shown, also if there are none", async () => {
  const finding = (check, subject, status) => ({ check, subject, status, detail: "", hint: "" });
  const service = (last_success_s) => ({
    service: "copier 127.0.0.1:9899",
    jobs: [{ name: "backup", is_critical: false, last_success_s, failure: null }],
  });
  const cases = [
    [[finding("backup", "cluster", "warning")], [], /No backup service is configured/],
    [[], [service(330)], /Last backup: 5 min ago\. No problem/],
    [
      [finding("backup", "s3://backups", "failed")],
      [service(7300)],
      /Last backup: 2 h ago\. The backups have a problem/,
    ],
    [[], [service(null)], /No backup has finished/],
    [[finding("service", "copier 127.0.0.1:9899", "failed")], [], /not responding/],
    [[], [], /follower/],
  ];
  const page = await console.open("/log");
  for (const [findings, jobs, expected] of cases) {
    await page.route("**/ogel/v1/health", (route) => route.fulfill({ json: { healthy: true, findings, jobs } }));
    await page.getByRole("link", { name: "Operator" }).click();
    await page.getByRole("region", { name: "Backups" }).getByText(expected).waitFor();
    await page.getByRole("link", { name: "Operations" }).click();
  }
});

test("a key for hosts is not listed with the permission all", async () => {
  const page = await console.open("/");
  const json = [{ id: 1, name: "rack", right: "all", scope: "hosts", created_at: new Date().toISOString() }];
  await page.route("**/api/v2/api_keys", (route) => route.fulfill({ json }));
  await page.getByRole("link", { name: "Operator" }).click();
  await page.getByRole("row", { name: /^rack compute hosts/ }).waitFor();
});
