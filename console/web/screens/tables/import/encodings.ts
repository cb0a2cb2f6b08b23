// Which encoding a text has, as it says itself, as somebody says, or as its bytes tell.
import { type Source, Unreadable, WrongEncoding, bytesOf, textOf } from "./text";

/** What Windows and spreadsheets wrote before UTF-8: every file is a text in it, so it comes last. */
export const OLD = "windows-1252";

/** For a text that is not in the encoding it was taken for: the other one that it has. Of a text that is UTF-8 but for some letters, none is guessed. */
export async function otherEncoding(source: Source, advice: string): Promise<Source> {
  if (source.encoding !== "utf-8") throw new Unreadable(`it has characters that ${source.encoding} does not have: ${advice}`);
  const { line, hasLetters } = await faultOf(source);
  if (source.isSure || hasLetters) throw new Unreadable(`line ${line} has a character that is not UTF-8, ${source.isSure ? "which the file should have" : "unlike the other lines"}: ${advice}`);
  return { ...source, encoding: OLD };
}

/** É before a space or a quote looks like a letter of phonetics in UTF-8. */
const LATIN_E = 0xc9;

/** The first line that is not UTF-8, and whether there are letters that are. */
async function faultOf(source: Source): Promise<{ line: number; hasLetters: boolean }> {
  let [line, wrong, hasLetters] = [1, 0, false];
  // Of a letter of several bytes: its first one, how many are to come, and what the next one may be.
  let [first, left, low, high] = [0, 0, 0x80, 0xbf];
  for await (const bytes of bytesOf(source)) {
    for (const byte of bytes) {
      if (left > 0 && byte >= low && byte <= high) {
        [low, high] = [0x80, 0xbf];
        left -= 1;
        if (left === 0 && first !== LATIN_E) hasLetters = true;
        continue;
      }
      if (left > 0) wrong ||= line;
      left = 0;
      if (byte === 10) line += 1;
      if (byte < 0x80) continue;
      first = byte;
      left = byte < 0xc2 || byte > 0xf4 ? 0 : byte < 0xe0 ? 1 : byte < 0xf0 ? 2 : 3;
      low = byte === 0xe0 ? 0xa0 : byte === 0xf0 ? 0x90 : 0x80;
      high = byte === 0xed ? 0x9f : byte === 0xf4 ? 0x8f : 0xbf;
      if (left === 0) wrong ||= line;
    }
    if (wrong > 0 && hasLetters) break;
  }
  return { line: wrong || line, hasLetters };
}

const DECLARED = /^(?:SET\s+(?:(?:SESSION|LOCAL)\s+)?client_encoding\s*(?:=|TO)|SET\s+NAMES|\\encoding)\s*'?([\w-]+)/i;

/** The encoding that a statement says the text has. */
export const declaredIn = (statement: string): string | undefined => statement.match(DECLARED)?.[1];

/** PostgreSQL counts the encodings of ISO 8859 in an order of its own. */
const LATIN = ["", "1", "2", "3", "4", "9", "10", "13", "14", "15", "16"];
const BROWSERS: Record<string, string> = {
  utf8: "utf-8", unicode: "utf-8", sqlascii: "", default: "", win: "windows-1251", win866: "ibm866", alt: "ibm866", windows866: "ibm866", koi8: "koi8-r", koi8r: "koi8-r", koi8u: "koi8-u",
  eucjp: "euc-jp", euckr: "euc-kr", uhc: "euc-kr", win949: "euc-kr", windows949: "euc-kr", euccn: "gbk", gbk: "gbk", win936: "gbk", windows936: "gbk", gb18030: "gb18030",
  big5: "big5", win950: "big5", windows950: "big5", sjis: "shift_jis", shiftjis: "shift_jis", mskanji: "shift_jis", win932: "shift_jis", windows932: "shift_jis",
};

/** An encoding of PostgreSQL as browsers call it; empty where it is any. */
export function browserName(name: string): string {
  const plain = name.toLowerCase().replace(/[^a-z\d]/g, "");
  const [, windows, latin, iso] = plain.match(/^(?:win(?:dows)?(874|125\d)|latin(\d+)|iso8859(\d+))$/) ?? [];
  const found = BROWSERS[plain] ?? (windows ? `windows-${windows}` : latin ? LATIN[Number(latin)] && `iso-8859-${LATIN[Number(latin)]}` : iso && `iso-8859-${iso}`);
  if (found === undefined) throw new Unreadable(`it has the encoding ${name}, which browsers do not read: psql does, with the connection string of Connect`);
  return found;
}

const ADVICE = "fix it, or declare the encoding in the first line, for example `SET client_encoding = 'WIN1252';`";

/** A dump, as it says what it has; else all of it is tried. */
export async function openDump(source: Source, signal?: AbortSignal): Promise<Source> {
  const declared = source.isSure ? source.encoding : await declaredBy(source);
  const taken = { ...source, encoding: declared || "utf-8", isSure: declared !== "" };
  try {
    for await (const _ of textOf(taken)) signal?.throwIfAborted();
    return taken;
  } catch (error) {
    if (!(error instanceof WrongEncoding)) throw error;
    return otherEncoding(taken, ADVICE);
  }
}

async function declaredBy(source: Source): Promise<string> {
  for await (const text of textOf({ ...source, encoding: OLD })) {
    const line = text.split("\n").find((line) => declaredIn(line) !== undefined);
    return line ? browserName(declaredIn(line)!) : "";
  }
  return "";
}
