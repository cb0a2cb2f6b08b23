import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";
import { root } from "../bundle.mjs";

const contents = ["dump", "encodings", "text"].map((name) => `export * from "./web/screens/tables/import/${name}";`).join("\n");
const outfile = `${mkdtempSync(`${tmpdir()}/ogel-console-test-`)}/parts.mjs`;
await build({ stdin: { contents, resolveDir: root }, bundle: true, outfile, format: "esm", logLevel: "silent" });
const { SqlReader, openDump, openFile, textOf } = await import(outfile);
rmSync(dirname(outfile), { recursive: true });

/** What a reader gives when its text comes in two pieces, cut at each place. */
function* cuts(text, make) {
  for (let at = 0; at <= text.length; at++) {
    const reader = make();
    yield [at, [...reader.read(text.slice(0, at), false), ...reader.read(text.slice(at), true)]];
  }
}

test("statements are the same wherever a piece of the file ends", () => {
  const body = "CREATE FUNCTION f(a int) RETURNS int BEGIN ATOMIC; SELECT CASE a WHEN 1 THEN 2 END; END";
  const parts = [`SELECT ';', E'\\';', "a;b", $x$;$$;$x$ /* ; /* ; */ ; */`, "CREATE RULE r AS ON INSERT TO t DO (SELECT 1; SELECT 2)", body, "SELECT 'end' -- ;"];
  const text = `-- a;\n/* b; */ ${parts[0]};;\n\\restrict x\n${parts[1]};\nCOPY t FROM stdin;\n1\t;'\n\\.\n\nCOPY t FROM stdin;\n\\.\n${parts[2]};${parts[3]}`;
  const wanted = [
    { sql: parts[0], line: 2 },
    { sql: parts[1], line: 4 },
    { sql: "COPY t FROM stdin", line: 6, copy: "1\t;'\n" },
    { sql: "COPY t FROM stdin", line: 10, copy: "" },
    { sql: parts[2], line: 11 },
    { sql: parts[3], line: 11 },
  ];
  for (const [at, statements] of cuts(text, () => new SqlReader())) assert.deepEqual(statements, wanted, `cut at ${at}`);
  const read = (text) => () => [...new SqlReader().read(text, true)];
  assert.throws(read("SELECT 1;\n\\connect other\n"), /line 2 leads to another database/);
  assert.throws(read("SELECT 1;\nSELECT 'a"), /line 2 begins a statement with a quote or comment that does not end/);
  assert.throws(read("COPY t FROM stdin;\n1\n"), /rows of line 1 do not end/);
});

test("texts of Windows and spreadsheets are read, and other files say what they are", async () => {
  const read = async (bytes) => {
    let text = "";
    for await (const piece of textOf(await openFile(new Blob([bytes])))) text += piece;
    return text;
  };
  const utf16 = Buffer.from("a;Jörg\n", "utf16le");
  assert.equal(await read(Buffer.concat([Buffer.from([0xff, 0xfe]), utf16])), "a;Jörg\n");
  assert.equal(await read(utf16), "a;Jörg\n");
  assert.equal(await read(Buffer.from("\ufeffa;Jörg\n")), "a;Jörg\n");
  await assert.rejects(read(Buffer.from("PK\x03\x04")), /spreadsheet/);
  await assert.rejects(read(Buffer.from("\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\x05\0\0\0\x05")), /no text/);
  await assert.rejects(read(Buffer.from("PGDMP\x01")), /pg_restore/);
  await assert.rejects(read(Buffer.from("/*M!999999\\- enable the sandbox mode */ \n-- MariaDB dump 10.19")), /MySQL/);
});

test("a text with letters of UTF-8 and others is refused, with the line", async () => {
  const dump = async (first, letters) => {
    const { encoding } = await openDump(await openFile(new Blob([`-- dump\n${first}\nSELECT '`, letters, "';\n"])));
    return encoding;
  };
  const old = Buffer.from("ö", "latin1");
  await assert.rejects(dump("SET client_encoding = 'UTF8';", old), /line 3 has a character that is not UTF-8/);
  await assert.rejects(dump("SET client_encoding = 'SQL_ASCII';", Buffer.concat([old, Buffer.from("ö")])), /line 3 has a character/);
  assert.equal(await dump("SET client_encoding = 'SQL_ASCII';", old), "windows-1252");
  const named = { "SET NAMES 'LATIN2';": "iso-8859-2", "\\encoding WIN1251": "windows-1251", "SET client_encoding TO 'EUC_CN';": "gbk", "SET NAMES 'utf-8';": "utf-8" };
  for (const [first, encoding] of Object.entries(named)) assert.equal(await dump(first, "x"), encoding, first);
  await assert.rejects(dump("SET NAMES 'MULE_INTERNAL';", "x"), /browsers do not read/);
});

test("a routine ends where psql ends it, whatever its parameters are called", () => {
  const parameter = "CREATE FUNCTION f(begin date, until date) RETURNS TABLE (begin date) LANGUAGE sql AS 'SELECT 1'";
  const statements = [parameter, "CREATE PROCEDURE p() BEGIN ATOMIC SELECT CASE WHEN (CASE 1 WHEN 1 THEN true END) THEN 1 END; END", "SELECT 1"];
  assert.deepEqual([...new SqlReader().read(`${statements.join(";\n")};`, true)].map(({ sql }) => sql), statements);
});

test("many rows of a COPY are divided where a row ends, with the names above each part", () => {
  const copy = (options, rows) => {
    const reader = new SqlReader();
    const text = `COPY t FROM stdin${options};\n${rows}\\.\nSELECT 1;`;
    const found = [];
    for (let at = 0; at < text.length; at += 1 << 20) found.push(...reader.read(text.slice(at, at + (1 << 20)), at + (1 << 20) >= text.length));
    assert.equal(found.pop().sql, "SELECT 1");
    return found;
  };
  const row = `"\n${"x".repeat(50)}"\t\n`;
  const many = row.repeat(80_000);
  const parts = copy(" WITH (FORMAT csv, HEADER)", `"a\nb"\n${many}`);
  assert.ok(parts.length > 1);
  for (const { copy } of parts) assert.ok(copy.startsWith('"a\nb"\n"\nx') && copy.endsWith("\t\n"));
  assert.equal(parts.map(({ copy }) => copy.slice(6)).join(""), many);
  // PostgreSQL counts the names as the first lines of each part.
  assert.equal(parts[1].line, parts[0].line + parts[0].copy.match(/\n/g).length - 2);
  const plain = many.replaceAll('"\n', '"');
  const divided = copy(" (NULL 'csv') WHERE header > 1", plain);
  assert.ok(divided.length > 1 && divided.map(({ copy }) => copy).join("") === plain);
  // Nothing tells where a row ends: it goes whole.
  assert.equal(copy(" CSV QUOTE ''''", many).length, 1);
});
