import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import { root } from "../bundle.mjs";
import { startConsole } from "./console.mjs";
import { withDatabase } from "./sql-database.mjs";

const contents = ["parts/quote", "screens/sql/file", "screens/sql/plan", "screens/sql/statements", "screens/sql/losses", "screens/sql/marks"].map((name) => `export * from "./web/${name}";`).join("\n");
const outfile = `${mkdtempSync(`${tmpdir()}/ogel-console-test-`)}/parts.mjs`;
await build({ stdin: { contents, resolveDir: root }, bundle: true, outfile, format: "esm", logLevel: "silent" });
const { FileWriter, offsetOf, quoteName, quoteValue, readPlan, changesAll, markPoints, withMarks } = await import(outfile);
rmSync(dirname(outfile), { recursive: true });

const database = withDatabase(startConsole());

const ODD = ["", "'", "''", "\\", "\\'", `a"b`, "a\nb\tc", "$$", "--", "/*", "%s", "مرحبا 👩‍🔬", "E'x'", "'; DROP TABLE orders; --", "select"];

test("PostgreSQL reads every value as it is meant, whatever its strings are like", async () => {
  for (const setting of ["on", "off"]) {
    const rows = await database.run(`SET standard_conforming_strings = ${setting}; VALUES ${ODD.map((text) => `(${quoteValue(text)})`).join(", ")}`);
    assert.deepEqual(rows.flat(), ODD);
  }
  assert.deepEqual(await database.run(`SELECT ${quoteValue(null)}`), [[null]]);
});

test("PostgreSQL reads every name as it is meant", async () => {
  const names = ODD.filter((name) => name !== "");
  await database.run(`CREATE SCHEMA ${quoteName("a.b")}; CREATE TABLE ${quoteName("a.b", `c".d`)} (${names.map((name) => `${quoteName(name)} int`).join(", ")})`);
  const found = await database.run(`SELECT attname FROM pg_attribute WHERE attrelid = ${quoteValue(quoteName("a.b", `c".d`))}::regclass AND attnum > 0 ORDER BY attnum`);
  assert.deepEqual(found.flat(), names);
});

/** Statements whose tokens are separated by spaces already. */
const partsOf = (text) => [...text.matchAll(/[^; ][^;]*/g)].map(({ 0: sql, index }) => ({ from: index, to: index + sql.length, sql, outline: sql }));

test("a change of every row is found wherever the text commits it", () => {
  const asks = (text, isOpen = false) => changesAll(partsOf(text), isOpen) !== undefined;
  for (const text of [
    "begin; delete from t; commit",
    "begin; rollback; update t set a = ( select 1 where true )",
    "with d as ( delete from t returning * ) select * from d where true",
    "with s as ( select 1 ) update t set a = 1",
    "explain analyze delete from t",
    "explain ( analyze , buffers ) delete from t",
    "begin; savepoint s; delete from t; rollback to s; delete from u; end",
  ]) assert.ok(asks(text), text);
  for (const text of [
    "begin; delete from t",
    "delete from t where ( a = 1 )",
    "begin; commit and chain; delete from t",
    "begin; delete from t; rollback",
    "explain delete from t",
    "with s as ( select 1 for update ) insert into t values ( 1 ) on conflict ( a ) do update set a = 1",
  ]) assert.ok(!asks(text), text);
  assert.deepEqual([asks("delete from t", true), asks("commit; delete from t", true)], [false, true]);
});

test("the position of an error does not count the questions for marks", () => {
  const text = "begin; delete from 👋; commit; delete from nope";
  const { sent, originalPosition } = withMarks(text, markPoints(partsOf(text), false));
  assert.equal(sent.match(/ogel_mark/g).length, 2);
  const position = [...sent.slice(0, sent.indexOf("nope"))].length + 1;
  assert.equal(offsetOf(text, originalPosition(position)), text.indexOf("nope"));
});

test("the shares of a plan's steps add up to the whole, with workers and CTEs, too", async () => {
  const settings = "SET parallel_setup_cost = 0; SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0; ";
  const queries = [
    "SELECT state, count(*) FROM orders GROUP BY state",
    "WITH big AS MATERIALIZED (SELECT * FROM orders WHERE total > 10) SELECT (SELECT max(id) FROM customers), count(*) FROM big a JOIN big b USING (id)",
    "SELECT * FROM customers c WHERE id < 50 AND EXISTS (SELECT FROM orders o WHERE o.customer_id = c.id AND o.state = 'none')",
  ];
  for (const query of queries) {
    const lines = (await database.run(`${settings}EXPLAIN (ANALYZE, BUFFERS) ${query}`)).flat();
    const { root, isMeasured, notes } = readPlan(lines);
    const all = (step) => [step, ...step.steps.flatMap(all)];
    const steps = all(root);
    assert.ok(isMeasured && notes.some((note) => note.startsWith("Execution Time")));
    assert.equal(steps.length, lines.filter((line) => line.includes("(cost=")).length);
    const sum = steps.reduce((sum, { share }) => sum + share, 0);
    assert.ok(sum > 0.8 && sum < 1.2, `${sum}: ${lines.join("\n")}`);
  }
});

test("the time of a CTE counts once, whichever of its scans waits for it", () => {
  const line = (name, ms) => `${name}  (cost=0.00..1.00 rows=1 width=8) (actual time=0.001..${ms} rows=1.00 loops=1)`;
  const { root } = readPlan([
    line("Hash Join", 100),
    "  CTE big",
    line("    ->  Seq Scan on orders", 60),
    line("  ->  CTE Scan on big a", 10),
    line("  ->  CTE Scan on big b", 70),
  ]);
  assert.deepEqual([root.ms, root.steps[0].ms, root.steps[1].ms + root.steps[2].ms], [20, 60, 20]);
});

test("a scan that LIMIT has stopped was not guessed wrong", async () => {
  const lines = (await database.run("SET jit = off; EXPLAIN (ANALYZE) SELECT * FROM (SELECT * FROM orders LIMIT 5) a, (SELECT state FROM orders ORDER BY total LIMIT 1) b")).flat();
  const all = (step) => [step, ...step.steps.flatMap(all)];
  const scans = all(readPlan(lines).root).filter(({ name }) => name.includes("Scan on orders"));
  assert.deepEqual(scans.map(({ isStopped }) => isStopped).sort(), [false, true], lines.join("\n"));
});

test("files say NULL, empty text and numbers apart", async () => {
  const columns = [["id", "numeric"], ["id", "text"], ["data", "jsonb"], ["is_new", "bool"]].map(([name, type]) => ({ name, type }));
  const rows = [["12345678901234567890.10", "", '{"a": 1}', "t"], ["NaN", 'a,"b"\n', null, "false"]];
  const text = (format) => {
    const file = new FileWriter(format, columns);
    for (const row of rows) file.add(row);
    return file.end().text();
  };
  assert.equal(await text("csv"), 'id,id,data,is_new\r\n12345678901234567890.10,"","{""a"": 1}",t\r\nNaN,"a,""b""\n",,false\r\n');
  const json = await text("json");
  assert.match(json, /"id": 12345678901234567890.10, "id_2": "", "data": {"a": 1}, "is_new": true/);
  assert.deepEqual(JSON.parse(json)[1], { id: "NaN", id_2: 'a,"b"\n', data: null, is_new: false });
});
