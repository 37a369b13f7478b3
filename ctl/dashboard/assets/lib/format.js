// Formats times, amounts and table cells.

/** @import {Cell} from '../../types.js' */
/** @typedef {(value: number) => string} Format */

let clockOffset = 0;

/** Follows the server's clock, which may differ from the browser's over SSH. @param {number} seconds */
export function setClock(seconds) {
  const offset = seconds - Date.now() / 1000;
  if (Math.abs(offset - clockOffset) > 2) clockOffset = offset;
}

/** Seconds since the epoch. */
export const now = () => Date.now() / 1000 + clockOffset;

/** How long ago a time was, such as `5m`. @param {number | null} time */
export const age = (time) => (time ? span(Math.max(0, Math.floor(now() - time))) : '');

/** A length of time in its largest fitting unit. @param {number} seconds */
export function span(seconds) {
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}m`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86400)}d`;
}

/** @param {number} time */
export const clockTime = (time) => new Date(time * 1000).toLocaleTimeString('en-GB');

/** The time of day, with the date unless that is today's. @param {number} time */
export function dayTime(time) {
  const date = new Date(time * 1000);
  if (date.toDateString() === new Date(now() * 1000).toDateString()) return clockTime(time);
  return `${date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })} ${clockTime(time)}`;
}

/** @param {number} seconds */
export const duration = (seconds) =>
  (seconds < 1 ? `${+(seconds * 1000).toPrecision(3)} ms` : `${+seconds.toPrecision(3)} s`);

/** @param {number} perSecond */
export const rate = (perSecond) => `${number(+perSecond.toPrecision(3))}/s`;

/** @param {number} value */
export const number = (value) => value.toLocaleString('en-US');

/** Such as `3 Pods`. @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;

/** @param {number} cores */
export function cpu(cores) {
  if (cores >= 1) return `${+cores.toFixed(2)} ${+cores.toFixed(2) === 1 ? 'core' : 'cores'}`;
  return `${+(cores * 1000).toFixed(cores < 0.01 ? 1 : 0)}m`;
}

/** @param {number} bytes */
export function memory(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  const value = bytes / 1024 ** power;
  return `${+value.toFixed(value < 100 ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** Abbreviates a commit's hash, but not a chart's version. @param {string} revision */
export const shortRevision = (revision) => (/^[0-9a-f]{40,}$/.test(revision) ? revision.slice(0, 7) : revision);

/** The text of a cell of a kubectl table. @param {Cell | undefined} cell */
export function cellText(cell) {
  if (cell == null || cell === '<none>') return '';
  if (typeof cell !== 'object') return String(cell).replace(/,(?=\S)/g, ', ');
  return 'at' in cell ? `${cell.before}${age(cell.at)}${cell.after}` : JSON.stringify(cell);
}
