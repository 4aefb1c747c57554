/** Formats numbers, durations, times, lists and node names for display. */

const NUMBER_FORMAT = new Intl.NumberFormat("en");
const TIME_FORMAT = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DATE_FORMAT = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/**
 * Formats a number with thousands separators.
 * @param {number} number
 */
export function formatNumber(number) {
  return number < 1_000 && Number.isInteger(number) && number >= 0 ? String(number) : NUMBER_FORMAT.format(number);
}

/**
 * Formats a count with its noun, such as "1 node" or "2 nodes".
 * @param {number} number
 * @param {string} singular
 * @param {string} [plural]
 */
export function pluralise(number, singular, plural = `${singular}s`) {
  return `${formatNumber(number)} ${number === 1 ? singular : plural}`;
}

/**
 * Formats a duration with its two largest units, such as "0.8 s", "14 s" or "2 min 10 s".
 * @param {number} ms
 */
export function formatDuration(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 0.95) return `${(Math.ceil(seconds * 10) / 10).toFixed(1)} s`;
  if (seconds < 60) return `${Math.round(seconds)} s`;
  const units = /** @type {[string, number][]} */ ([
    ["d", 86_400],
    ["h", 3_600],
    ["min", 60],
    ["s", 1],
  ]);
  const unitIndex = units.findIndex(([, unitSeconds]) => seconds >= unitSeconds);
  const [largeUnit, unitSeconds] = units[unitIndex];
  const [smallUnit, smallUnitSeconds] = units[unitIndex + 1];
  const largeCount = Math.floor(seconds / unitSeconds);
  const smallCount = Math.floor((seconds - largeCount * unitSeconds) / smallUnitSeconds);
  return smallCount ? `${largeCount} ${largeUnit} ${smallCount} ${smallUnit}` : `${largeCount} ${largeUnit}`;
}

/**
 * Formats a duration with only its largest unit, such as "2 min", to fit a table column.
 * @param {number} ms
 */
export const formatRoughDuration = (ms) => formatDuration(ms).split(" ").slice(0, 2).join(" ");

/**
 * Formats an age, such as "just now" or "14 s ago".
 * @param {number} ms
 */
export function formatAgo(ms) {
  return ms < 1500 ? "just now" : `${formatDuration(ms)} ago`;
}

/**
 * Formats a size in binary units, such as "131 B" or "1.3 KiB".
 * @param {number} bytes
 */
export function formatBytes(bytes) {
  if (bytes < 1024) return `${Math.round(bytes)} B`;
  const [amount, unit] = bytes < 1024 * 1024 ? [bytes / 1024, "KiB"] : [bytes / 1024 / 1024, "MiB"];
  return `${amount < 10 ? amount.toFixed(1) : Math.round(amount)} ${unit}`;
}

/**
 * Formats a timestamp as the time of day, preceded by the date unless that is today.
 * @param {number} at
 * @param {number} now
 */
export function formatTime(at, now) {
  const date = new Date(at);
  const today = new Date(now);
  const time = TIME_FORMAT.format(date);
  const isToday = date.getDate() === today.getDate() && Math.abs(now - at) < 86_400_000;
  return isToday ? time : `${DATE_FORMAT.format(date)}, ${time.slice(0, 5)}`;
}

/**
 * Joins names into a list, such as "a", "a and b" or "a, b and 3 more".
 * @param {string[]} names
 * @param {number} [maxNames] longer lists are abbreviated
 */
export function formatList(names, maxNames = 3) {
  const shownNames = names.length > maxNames ? names.slice(0, maxNames - 1) : names;
  const omittedCount = names.length - shownNames.length;
  const items = omittedCount ? [...shownNames, `${formatNumber(omittedCount)} more`] : shownNames;
  return items.length < 2 ? (items[0] ?? "") : `${items.slice(0, -1).join(", ")} and ${items[items.length - 1]}`;
}

/**
 * Truncates a text to `maxChars` characters, ending it with an ellipsis.
 * @param {string} text
 * @param {number} maxChars
 */
export function truncate(text, maxChars) {
  const chars = [...text.slice(0, maxChars * 2 + 2)];
  return chars.length > maxChars ? `${chars.slice(0, maxChars - 1).join("")}…` : text;
}

/** Holds the domain suffix that the node names share. It is omitted from displayed names, because it does not tell them apart. */
let commonDomain = "";

/**
 * Sets `commonDomain` to the domain suffix that the node names share, provided that they stay unique without it.
 * @param {string[]} names
 */
export function detectCommonDomain(names) {
  const domains = new Set(
    names.flatMap((name) => (name.includes(".") && /[a-z]/i.test(name) ? [name.slice(name.indexOf("."))] : [])),
  );
  const [domain] = domains;
  const staysUnique = domains.size === 1 && new Set(names.map((name) => stripSuffix(name, domain))).size === names.length;
  commonDomain = staysUnique && names.length > 1 ? domain : "";
}

/**
 * Returns `name` without `suffix`, if it ends with that.
 * @param {string} name
 * @param {string} suffix
 */
const stripSuffix = (name, suffix) => (suffix && name.endsWith(suffix) ? name.slice(0, -suffix.length) : name);

/**
 * Returns a node's name without the common domain, in at most `maxChars` characters.
 * @param {string} name
 * @param {number} [maxChars]
 */
export const shortName = (name, maxChars = 32) => truncateMiddle(stripSuffix(name, commonDomain), maxChars);

/**
 * Removes the middle of a name that is longer than `maxChars`, because names mostly differ at their ends.
 * @param {string} name
 * @param {number} maxChars
 */
export function truncateMiddle(name, maxChars) {
  const chars = [...name];
  if (chars.length <= maxChars) return chars.join("");
  const tailLength = Math.ceil((maxChars - 1) / 2);
  return `${chars.slice(0, maxChars - 1 - tailLength).join("")}…${chars.slice(-tailLength).join("")}`;
}

/**
 * Turns a message from the agent into a sentence with a capital letter and a full stop. A leading name such as api-1 is not
 * capitalised.
 * @param {string} text
 */
export function toSentence(text) {
  const firstWord = text.split(" ", 1)[0];
  const capitalised = /^[a-z]+$/.test(firstWord) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
  return /[.!?]$/.test(capitalised) ? capitalised : `${capitalised}.`;
}

/**
 * Puts quotation marks around a name, so that a service called "search" does not read as a word of the sentence.
 * @param {string} name
 */
export const quoteName = (name) => `“${name}”`;

/**
 * Shows the whitespace in a key's name that a browser would hide: leading, trailing and repeated.
 * @param {string} key
 */
export const formatKey = (key) =>
  key.replace(/(?<!\S)\s|\s(?!\S)/g, (space) => (space === " " ? "␣" : `\\u{${space.charCodeAt(0).toString(16)}}`));

/** @type {Record<string, string>} */
const CONTROL_ESCAPES = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/**
 * Formats a value for a table cell of `maxChars` characters. Line breaks and tabs are escaped as on the command line, and other
 * hidden whitespace is shown as in a key's name.
 * @param {string} value
 * @param {number} maxChars
 */
export const formatValuePreview = (value, maxChars) =>
  truncate(formatKey(truncate(value, maxChars).replace(/[\n\r\t]/g, (control) => CONTROL_ESCAPES[control])), maxChars);

/**
 * Names an instance in a sentence, such as "“pay” on api-6".
 * @param {string} service
 * @param {string} node
 */
export const formatInstance = (service, node) => `${quoteName(service)} on ${shortName(node)}`;

/**
 * Quotes `text` as one word for a POSIX shell, unless it contains only characters that need no quoting.
 * @param {string} text
 */
export const quoteForShell = (text) => (/^[\w.:/-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);
