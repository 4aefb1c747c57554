/** Preserves a value's line endings and byte order mark during an edit, because a `textarea` turns every ending into LF. */

/** @typedef {{text: string, ending: string}} Line */

/** @type {(value: string) => Line[]} */
export function splitLines(value) {
  const endings = value.match(/\r\n?|\n/g) ?? [];
  const texts = value.replace(/^\ufeff/, "").split(/\r\n?|\n/);
  return texts.map((text, i) => ({ text, ending: endings[i] ?? "" }));
}

/**
 * Returns the lines after one input event has changed the field to `fieldText`. New lines have no ending yet.
 * @type {(lines: Line[], fieldText: string, original: string) => Line[]}
 */
export function editLines(lines, fieldText, original) {
  const texts = fieldText.split("\n");
  const maxUnchanged = Math.min(lines.length, texts.length);
  let head = 0;
  let tail = 0;
  while (head < maxUnchanged && lines[head].text === texts[head]) head++;
  while (head + tail < maxUnchanged && lines.at(-1 - tail)?.text === texts.at(-1 - tail)) tail++;
  const removed = lines.slice(head, lines.length - tail);
  // A line that comes back through paste or undo gets its original ending.
  const endingByText = new Map(splitLines(original).map(({ text, ending }) => [text, ending]));
  const inserted = texts.slice(head, texts.length - tail).map((text, i) => {
    const isInPlace = texts.length === lines.length || text === removed[i]?.text;
    return { text, ending: isInPlace ? removed[i].ending : (endingByText.get(text) ?? removed[i]?.ending ?? "") };
  });
  return [...lines.slice(0, head), ...inserted, ...lines.slice(lines.length - tail)];
}

/**
 * Returns the edited value. The byte order mark and the ending of new lines come from `original`.
 * @type {(lines: Line[], original: string) => string}
 */
export function joinLines(lines, original) {
  const defaultEnding = (original.match(/\r?\n/) ?? original.match(/\r/))?.[0] ?? "\n";
  const parts = lines.map(({ text, ending }, i) => (i === lines.length - 1 ? text : text + (ending || defaultEnding)));
  // An empty line's LF would merge with a preceding CR into one ending.
  const value = parts.map((part, i) => (part === "\n" && parts[i - 1]?.endsWith("\r") ? "\r\n" : part)).join("");
  return original.startsWith("\ufeff") ? `\ufeff${value}` : value;
}
