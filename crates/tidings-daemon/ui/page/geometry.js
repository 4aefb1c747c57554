/** Computes the geometry of the circular drawings: the order of the nodes, ranges of adjacent nodes, points and arcs. */

/**
 * A range of adjacent positions on the circle, given by its first index and its length.
 * @typedef {{from: number, length: number}} IndexRange
 */

/**
 * Sorts nodes by their position on the ring of ids, or by name if the agent reports no positions. The nodes in `unreachableNames`
 * are placed next to each other.
 * @template {{name: string, place?: number}} T
 * @param {T[]} nodes
 * @param {Set<string>} [unreachableNames]
 * @returns {T[]}
 */
export function orderOnRing(nodes, unreachableNames) {
  const compare = new Intl.Collator("en", { numeric: true }).compare;
  const sorted = [...nodes].sort((a, b) => (a.place ?? 0) - (b.place ?? 0) || compare(a.name, b.name));
  if (!unreachableNames?.size) return sorted;
  const firstUnreachable = sorted.findIndex((node) => unreachableNames.has(node.name));
  const nodesBefore = sorted.slice(0, firstUnreachable).filter((node) => !unreachableNames.has(node.name));
  const nodesAfter = sorted.slice(firstUnreachable).filter((node) => !unreachableNames.has(node.name));
  return [...nodesBefore, ...sorted.filter((node) => unreachableNames.has(node.name)), ...nodesAfter];
}

/**
 * Returns the ranges of adjacent indices that satisfy `predicate`. A range may wrap around from the last index to the first.
 * @param {number} nodeCount
 * @param {(index: number) => boolean} predicate
 * @returns {IndexRange[]}
 */
export function findIndexRanges(nodeCount, predicate) {
  /** @type {IndexRange[]} */
  const ranges = [];
  for (let index = 0; index < nodeCount; index++) {
    if (!predicate(index)) continue;
    const last = ranges[ranges.length - 1];
    if (last && last.from + last.length === index) last.length++;
    else ranges.push({ from: index, length: 1 });
  }
  const first = ranges[0];
  const last = ranges[ranges.length - 1];
  if (ranges.length > 1 && first.from === 0 && last.from + last.length === nodeCount) {
    last.length += first.length;
    ranges.shift();
  }
  return ranges;
}

/**
 * Returns, for each position on the ring of node ids, how many hops a rumor (a pushed write) needs to get there from `origin`.
 * Each node forwards the rumor 1, 4, 16, … positions away in both directions.
 * @param {number} nodeCount
 * @param {number} origin
 * @returns {number[]}
 */
export function rumorHops(nodeCount, origin) {
  const hops = new Array(nodeCount).fill(Infinity);
  hops[origin] = 0;
  for (let frontier = [origin], hop = 1; frontier.length; hop++) {
    const nextFrontier = [];
    for (const index of frontier) {
      for (let offset = 1; offset <= nodeCount / 2; offset *= 4) {
        for (const neighbour of [(index + offset) % nodeCount, (index - offset + nodeCount) % nodeCount]) {
          if (hops[neighbour] < Infinity) continue;
          hops[neighbour] = hop;
          nextFrontier.push(neighbour);
        }
      }
    }
    frontier = nextFrontier;
  }
  return hops;
}

/**
 * Returns the point on a circle at an angle measured clockwise from the top, in turns (1 is a full circle).
 * @param {number} turns
 * @param {number} radius
 * @returns {[number, number]}
 */
export function pointOnCircle(turns, radius) {
  const angle = turns * 2 * Math.PI;
  return [Math.sin(angle) * radius, -Math.cos(angle) * radius];
}

/**
 * Returns the SVG path of a clockwise arc between two angles, given in turns (1 is a full circle).
 * @param {number} from
 * @param {number} to
 * @param {number} radius
 */
export function arcPath(from, to, radius) {
  const [x1, y1] = pointOnCircle(from, radius);
  const [x2, y2] = pointOnCircle(to, radius);
  const largeArcFlag = to - from > 0.5 ? 1 : 0;
  return `M${x1.toFixed(2)} ${y1.toFixed(2)}A${radius} ${radius} 0 ${largeArcFlag} 1 ${x2.toFixed(2)} ${y2.toFixed(2)}`;
}
