/** Formats numbers, times and names for people. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
/** @type {[number, string][]} */
export const PERIOD_UNITS = [[1, "second"], [60, "minute"], [3600, "hour"], [86400, "day"]];
const TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const EXACT_TIME = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

/** Formats a size in binary units: "1.5 MiB". */
export function formatBytes(bytes) {
  let unit = 0;
  for (; bytes >= 1024 && unit < UNITS.length - 1; unit++) bytes /= 1024;
  return `${Number(bytes.toFixed(bytes < 100 ? 1 : 0))} ${UNITS[unit]}`;
}

export function formatCount(count) {
  return count.toLocaleString();
}

/** Formats a count with its noun: "1 object", "2 objects". */
export function plural(count, noun) {
  return `${formatCount(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function inLargestUnit(seconds) {
  const [unitS, noun] = PERIOD_UNITS.findLast(([each]) => seconds % each === 0) ?? PERIOD_UNITS[0];
  return { count: seconds / unitS, unitS, noun };
}

/** Formats a period without rounding: "36 hours". */
export function formatPeriod(seconds) {
  const { count, noun } = inLargestUnit(seconds);
  return plural(count, noun);
}

/** Formats a Date, a date string or seconds since the epoch, in the browser's time zone. */
export function formatTime(time) {
  const date = new Date(typeof time === "number" ? time * 1000 : time);
  return time && !Number.isNaN(date.getTime()) ? TIME.format(date) : "";
}

/** Formats a date string or milliseconds since the epoch, with its seconds. */
export function formatExactTime(time) {
  return EXACT_TIME.format(new Date(time));
}

/** Shows control characters and direction overrides as escapes, so that no name hides them. */
export function visible(text) {
  return text.replace(/[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, (character) => {
    const code = character.charCodeAt(0);
    return code < 0x20 ? String.fromCharCode(0x2400 + code) : `\\u{${code.toString(16)}}`;
  });
}
