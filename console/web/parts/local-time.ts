import { session } from "../session";

/** Converts the times of day in one of the server's reasons to the browser's time zone. Names in backticks are kept. */
export function inLocalTime(reason: string): string {
  const serverOffset = session.value?.utc_offset_s;
  if (serverOffset === undefined) return reason;
  const shift = -new Date().getTimezoneOffset() - serverOffset / 60;
  return reason.replace(/`[^`]*`|(?<![\w:+-])(\d\d):(\d\d)(?![\w:])/g, (found, hours, minutes) =>
    hours ? new Date(Date.UTC(2000, 0, 2, Number(hours), Number(minutes) + shift)).toISOString().slice(11, 16) : found,
  );
}
