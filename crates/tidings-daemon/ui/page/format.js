/** Numbers, times and lists as people say them. */

const FIGURES = new Intl.NumberFormat("en");
const TIME = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DATE = new Intl.DateTimeFormat("en", { month: "short", day: "numeric" });

/** @param {number} number */
export function figure(number) {
  return number < 1_000 && Number.isInteger(number) && number >= 0 ? String(number) : FIGURES.format(number);
}

/**
 * "1 node", "2 nodes".
 * @param {number} number
 * @param {string} one
 * @param {string} [many]
 */
export function count(number, one, many = `${one}s`) {
  return `${figure(number)} ${number === 1 ? one : many}`;
}

/**
 * A span of time with its two largest units: "0.8 s", "14 s", "2 min 10 s".
 * @param {number} ms
 */
export function span(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 0.95) return `${(Math.ceil(seconds * 10) / 10).toFixed(1)} s`;
  if (seconds < 60) return `${Math.round(seconds)} s`;
  const units = /** @type {[string, number][]} */ ([
    ["d", 86_400],
    ["h", 3_600],
    ["min", 60],
    ["s", 1],
  ]);
  const first = units.findIndex(([, size]) => seconds >= size);
  const [[large, size], [small, part]] = [units[first], units[first + 1]];
  const whole = Math.floor(seconds / size);
  const rest = Math.floor((seconds - whole * size) / part);
  return rest ? `${whole} ${large} ${rest} ${small}` : `${whole} ${large}`;
}

/**
 * A span of time with its largest unit, as columns have room for: "2 min".
 * @param {number} ms
 */
export const rough = (ms) => span(ms).split(" ").slice(0, 2).join(" ");

/**
 * How long ago something was: "just now", "14 s ago".
 * @param {number} ms
 */
export function ago(ms) {
  return ms < 1500 ? "just now" : `${span(ms)} ago`;
}

/** @param {number} bytes */
export function size(bytes) {
  if (bytes < 1024) return `${Math.round(bytes)} B`;
  const [whole, unit] = bytes < 1024 * 1024 ? [bytes / 1024, "KiB"] : [bytes / 1024 / 1024, "MiB"];
  return `${whole < 10 ? whole.toFixed(1) : Math.round(whole)} ${unit}`;
}

/**
 * The time of day, and before it the date if that is another one than today's.
 * @param {number} at
 * @param {number} now
 */
export function clock(at, now) {
  const [then, today] = [new Date(at), new Date(now)];
  const time = TIME.format(then);
  const isToday = then.getDate() === today.getDate() && Math.abs(now - at) < 86_400_000;
  return isToday ? time : `${DATE.format(then)}, ${time.slice(0, 5)}`;
}

/**
 * "a", "a and b", "a, b and 3 more".
 * @param {string[]} names
 * @param {number} [most] how many names to say
 */
export function list(names, most = 3) {
  const said = names.length > most ? names.slice(0, most - 1) : names;
  const rest = names.length - said.length;
  const all = rest ? [...said, `${figure(rest)} more`] : said;
  return all.length < 2 ? (all[0] ?? "") : `${all.slice(0, -1).join(", ")} and ${all[all.length - 1]}`;
}

/**
 * Cuts a text after so many letters.
 * @param {string} text
 * @param {number} most
 */
export function clip(text, most) {
  const letters = [...text.slice(0, most * 2 + 2)];
  return letters.length > most ? `${letters.slice(0, most - 1).join("")}…` : text;
}

/** What the names of all nodes end with, as the domain of their hosts: it tells nothing. */
let domain = "";

/**
 * Finds out what the names of all nodes end with.
 * @param {string[]} names
 */
export function compare(names) {
  const ends = new Set(
    names.flatMap((name) => (name.includes(".") && /[a-z]/i.test(name) ? [name.slice(name.indexOf("."))] : [])),
  );
  const [end] = ends;
  const isOwn = ends.size === 1 && new Set(names.map((name) => cut(name, end))).size === names.length;
  domain = isOwn && names.length > 1 ? end : "";
}

/** @param {string} name @param {string} end */
const cut = (name, end) => (end && name.endsWith(end) ? name.slice(0, -end.length) : name);

/**
 * The name of a node without the domain of all, and with its middle left out where it is longer than so many letters: names
 * mostly differ at their ends.
 * @param {string} name
 * @param {number} [most]
 */
export function brief(name, most = 32) {
  const letters = [...cut(name, domain)];
  if (letters.length <= most) return letters.join("");
  const end = Math.ceil((most - 1) / 2);
  return `${letters.slice(0, most - 1 - end).join("")}…${letters.slice(-end).join("")}`;
}

/**
 * A text of the agent as a sentence: with a capital and a full stop. Names keep their letters.
 * @param {string} text
 */
export function sentence(text) {
  const first = text.split(" ", 1)[0];
  const start = /^[a-z]+$/.test(first) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
  return /[.!?]$/.test(start) ? start : `${start}.`;
}
