/** The units of the charts. */

import { formatBytes, formatCount } from "../../lib/format.js";

/** @typedef {import("./plot.js").Scale} Scale */

const NUMBER = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat(undefined, { notation: "compact", maximumFractionDigits: 1 });
const RATE_UNITS = /** @type {const} */ ([[1, "s"], [60, "min"], [3600, "h"], [86400, "day"]]);

/** @type {Scale} */
export const BYTES = { format: formatBytes, base: 1024, topMin: 2 };

/** @type {Scale} */
export const BYTE_RATE = {
  format: (rate) => `${rate < 1 ? NUMBER.format(rate).concat(" B") : formatBytes(rate)}/s`,
  base: 1024,
  topMin: 1,
};

/** @type {Scale} */
export const COUNT = {
  format: formatCount,
  formatTick: (count) => COMPACT.format(count),
  base: 1000,
  topMin: 2,
};

/** @type {Scale} */
export const MILLISECONDS = {
  format: (ms) => (ms < 1000 ? `${NUMBER.format(ms)} ms` : `${NUMBER.format(ms / 1000)} s`),
  base: 1000,
  topMin: 1,
};

/**
 * Returns the shortest unit of time in which the peak rate is at least 1, and the scale for rates
 * in that unit. A quiet store then shows "3/min" instead of "0.05/s".
 * @param {number} peakPerS
 * @returns {{unitS: number, scale: Scale}}
 */
export function rateScale(peakPerS) {
  const fitting = RATE_UNITS.find(([seconds]) => peakPerS === 0 || peakPerS * seconds >= 0.99);
  const [unitS, unit] = fitting ?? RATE_UNITS[3];
  const format = (rate) => `${NUMBER.format(rate)}/${unit}`;
  return { unitS, scale: { format, base: 1000, topMin: 1 } };
}
