import assert from "node:assert/strict";
import { test } from "node:test";

import { editLines, joinLines, splitLines } from "../../page/line-endings.js";

/** @type {[name: string, original: string, inputs: string[], expected: string][]} */
const CASES = [
  ["no edit", "\ufeffa\r\nb\nc\r\r\n", [], "\ufeffa\r\nb\nc\r\r\n"],
  ["new lines", "a\r\nb", ["a\nb\nc\n"], "a\r\nb\r\nc\r\n"],
  ["typing everything again", "\ufeffa\r\n", ["", "x\ny"], "\ufeffx\r\ny"],
  ["edits in several places", "a\nb\r\nc\rd", ["x\na\nb\nc\nd", "x\na\nb\nc!\nd"], "x\na\nb\r\nc!\rd"],
  ["a deletion among equal lines", "a\r\na\nb\na\ra\n", ["a\na\na\na\n"], "a\r\na\na\ra\n"],
  ["undoing a deletion", "a\nb\r\nc", ["a\nc", "a\nb\nc"], "a\nb\r\nc"],
  ["pasting over everything", "a\nb\r\nc\n", ["x\na\nb\nc\ny"], "x\na\nb\r\nc\ny"],
  ["an empty line after a CR", "a\rb\nc", ["a\n\nc"], "a\r\r\nc"],
];

for (const [name, original, inputs, expected] of CASES) {
  test(`line endings survive ${name}`, () => {
    const lines = inputs.reduce((lines, input) => editLines(lines, input, original), splitLines(original));
    assert.equal(joinLines(lines, original), expected);
  });
}
