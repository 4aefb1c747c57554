/** Where nodes sit around a circle, and which parts of it are closed. */

/** A run of neighbouring seats: the first one, and how many. @typedef {{from: number, length: number}} Run */

/**
 * The order of nodes around the circle: that of the ring of ids if the agent tells it, and of names otherwise. Nodes
 * that were lost together sit together.
 * @template {{name: string, place?: number}} T
 * @param {T[]} nodes
 * @param {Set<string>} [lost]
 * @returns {T[]}
 */
export function seats(nodes, lost) {
  const compare = new Intl.Collator("en", { numeric: true }).compare;
  const all = [...nodes].sort((a, b) => (a.place ?? 0) - (b.place ?? 0) || compare(a.name, b.name));
  if (!lost?.size) return all;
  const first = all.findIndex((node) => lost.has(node.name));
  const before = all.slice(0, first).filter((node) => !lost.has(node.name));
  const after = all.slice(first).filter((node) => !lost.has(node.name));
  return [...before, ...all.filter((node) => lost.has(node.name)), ...after];
}

/**
 * The runs of seats for which `has` holds. A run may go on over the last seat to the first one.
 * @param {number} seats
 * @param {(seat: number) => boolean} has
 * @returns {Run[]}
 */
export function runs(seats, has) {
  /** @type {Run[]} */
  const all = [];
  for (let seat = 0; seat < seats; seat++) {
    if (!has(seat)) continue;
    const last = all[all.length - 1];
    if (last && last.from + last.length === seat) last.length++;
    else all.push({ from: seat, length: 1 });
  }
  const [first, last] = [all[0], all[all.length - 1]];
  if (all.length > 1 && first.from === 0 && last.from + last.length === seats) {
    last.length += first.length;
    all.shift();
  }
  return all;
}

/**
 * In which step news of one seat comes to each: it goes 1, 4, 16, … places away, both ways, and from there on the same.
 * @param {number} seats
 * @param {number} from
 * @returns {number[]}
 */
export function steps(seats, from) {
  const step = new Array(seats).fill(Infinity);
  step[from] = 0;
  for (let now = [from], n = 1; now.length; n++) {
    const next = [];
    for (const seat of now) {
      for (let far = 1; far <= seats / 2; far *= 4) {
        for (const other of [(seat + far) % seats, (seat - far + seats) % seats]) {
          if (step[other] < Infinity) continue;
          step[other] = n;
          next.push(other);
        }
      }
    }
    now = next;
  }
  return step;
}

/**
 * The point at a place of the circle: 0 is its top, and 1 the top again.
 * @param {number} turn
 * @param {number} radius
 * @returns {[number, number]}
 */
export function point(turn, radius) {
  const angle = turn * 2 * Math.PI;
  return [Math.sin(angle) * radius, -Math.cos(angle) * radius];
}

/**
 * The path of an arc.
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
export function arc(from, to, radius) {
  const [x1, y1] = point(from, radius);
  const [x2, y2] = point(to, radius);
  const large = to - from > 0.5 ? 1 : 0;
  return `M${x1.toFixed(2)} ${y1.toFixed(2)}A${radius} ${radius} 0 ${large} 1 ${x2.toFixed(2)} ${y2.toFixed(2)}`;
}
