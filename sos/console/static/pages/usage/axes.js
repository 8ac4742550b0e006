/** Chooses the ticks of a chart's axes, and names its steps of time. */

export const DAY_S = 86400;
const TICK_SPACING_PX_MIN = 64;

/** @param {Intl.DateTimeFormatOptions} options */
const dateFormat = (options) => new Intl.DateTimeFormat(undefined, options);
const MINUTE = dateFormat({ hour: "numeric", minute: "2-digit" });
const DAY = dateFormat({ month: "short", day: "numeric" });
const MONTH = dateFormat({ month: "short" });
const YEAR = dateFormat({ year: "numeric" });
const STEP = dateFormat({ month: "short", day: "numeric", hour: "numeric", minute: "2-digit" });
const UTC_DAY = dateFormat({ dateStyle: "medium", timeZone: "UTC" });

/**
 * A unit of the local calendar. `strides` are the possible numbers of units between two ticks.
 * @typedef {object} TimeUnit
 * @property {number} seconds The usual length.
 * @property {number[]} strides
 * @property {(from: Date, count: number) => Date} after The start of a later unit.
 * @property {(date: Date, stride: number) => boolean} isTick
 * @property {(date: Date) => string} label
 */

/** @type {TimeUnit[]} */
const TIME_UNITS = [
  {
    seconds: 60,
    strides: [1, 2, 5, 10, 15, 20, 30, 180, 240, 360, 480, 720],
    after: (from, count) => new Date((Math.floor(from.getTime() / 60000) + count) * 60000),
    isTick: (date, stride) => minuteOfDay(date) % stride === 0,
    label: (date) => (minuteOfDay(date) === 0 ? DAY : MINUTE).format(date),
  },
  {
    seconds: DAY_S,
    strides: [1, 2, 7, 14],
    after: (from, count) => new Date(from.getFullYear(), from.getMonth(), from.getDate() + count),
    // A tick late in the month would crowd the next month's first.
    isTick: (date, stride) => (date.getDate() - 1) % stride === 0 && date.getDate() + stride <= 32,
    label: (date) => DAY.format(date),
  },
  {
    seconds: 30 * DAY_S,
    strides: [1, 2, 3, 4, 6],
    after: (from, count) => new Date(from.getFullYear(), from.getMonth() + count),
    isTick: (date, stride) => date.getMonth() % stride === 0,
    label: (date) => (date.getMonth() === 0 ? YEAR : MONTH).format(date),
  },
];

/** @param {Date} date */
function minuteOfDay(date) {
  return date.getHours() * 60 + date.getMinutes();
}

/**
 * Returns as many round local times between `firstS` and `lastS` as fit into `widthPx`.
 * @param {number} firstS
 * @param {number} lastS
 * @param {number} widthPx
 */
export function timeTicks(firstS, lastS, widthPx) {
  const spacingS = ((lastS - firstS) * TICK_SPACING_PX_MIN) / widthPx;
  const choices = TIME_UNITS.flatMap((unit) => unit.strides.map((stride) => ({ unit, stride })));
  const choice = choices.find(({ unit, stride }) => unit.seconds * stride >= spacingS);
  if (!choice) return [];
  const ticks = [];
  for (let count = 0; ; count++) {
    const date = choice.unit.after(new Date(firstS * 1000), count);
    const timeS = date.getTime() / 1000;
    if (timeS > lastS) return ticks;
    if (timeS >= firstS && choice.unit.isTick(date, choice.stride)) {
      ticks.push({ timeS, label: choice.unit.label(date) });
    }
  }
}

/**
 * Returns where the step that starts at `startS` lies on the time axis. A day of the records is a
 * UTC day, which lies at the tick of the same local date.
 * @param {number} startS
 * @param {number} stepS
 */
export function axisTime(startS, stepS) {
  if (stepS < DAY_S) return startS;
  const day = new Date(startS * 1000);
  return new Date(day.getUTCFullYear(), day.getUTCMonth(), day.getUTCDate()).getTime() / 1000;
}

/** @param {number} startS The start of a UTC day. */
export function dayLabel(startS) {
  return UTC_DAY.format(startS * 1000);
}

/**
 * Names a step: "Jan 5, 9:41 AM", "Jan 5, 9:00 – 10:00 AM" or "Jan 5, 2027 (UTC)".
 * @param {number} startS
 * @param {number} stepS
 */
export function stepLabel(startS, stepS) {
  const startMs = startS * 1000;
  if (stepS >= DAY_S) return `${dayLabel(startS)} (UTC)`;
  return stepS > 60 ? STEP.formatRange(startMs, startMs + stepS * 1000) : STEP.format(startMs);
}

/**
 * Returns zero, a round number that is at least `peak`, and its half.
 * @param {number} peak Above zero.
 * @param {number} base 1024 for bytes, whose ticks are round in their binary unit, or else 1000.
 */
export function valueTicks(peak, base) {
  const unit = base ** Math.max(0, Math.floor(Math.log(peak) / Math.log(base)));
  const magnitude = 10 ** Math.floor(Math.log10(peak / unit));
  // Half of 3 objects would be no whole number.
  const steps = magnitude * unit === 1 ? [1, 2, 4, 6, 8, 10] : [1, 2, 3, 4, 6, 8, 10];
  const rounded = steps.map((step) => step * magnitude).find((each) => each * unit >= peak);
  const top = (rounded && rounded < 1000 ? rounded : base) * unit;
  return [0, top / 2, top];
}
