/** Tests the advice for a node that is alone or listens on loopback only. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { loopbackNotice } from "../../page/single-node.js";
import { computeVerdict } from "../../page/verdict.js";
import { buildKnowledge, textContent } from "../fixtures.js";

const LOOPBACK_QUESTION = "Does the seed listen on the network?";

/**
 * Returns the advice shown for a node whose seeds are silent, keyed by question.
 * @param {{address: string, found?: string[]}[]} seeds
 */
function adviceByQuestion(seeds) {
  const status = { gossip: "10.0.0.12:8434", seeds: seeds.map((seed) => ({ ...seed, attempts: 9 })) };
  return Object.fromEntries(
    computeVerdict(buildKnowledge({ a: "live" }, { status })).adviceRows.map(([question, answer]) => [
      question,
      textContent(answer),
    ]),
  );
}

test("a silent seed on another machine may listen on loopback only", () => {
  assert.match(
    adviceByQuestion([{ address: "first:8434", found: ["10.0.0.11:8434"] }])[LOOPBACK_QUESTION],
    /loopback only.* --listen 10\.0\.0\.11$/,
  );
  assert.match(adviceByQuestion([{ address: "[fd00::11]:9000" }])[LOOPBACK_QUESTION], / --listen '\[fd00::11\]:9000'$/);
  assert.match(
    adviceByQuestion([{ address: "10.0.0.11:8434" }, { address: "10.0.0.13:8434" }])[LOOPBACK_QUESTION],
    / --listen SEED_ADDRESS$/,
  );
  assert.equal(adviceByQuestion([{ address: "127.0.0.1:9" }])[LOOPBACK_QUESTION], undefined);
  assert.equal(adviceByQuestion([{ address: "misspelled:8434", found: [] }])[LOOPBACK_QUESTION], undefined);
});

test("the first node is told to be its own seed, which keeps it off loopback", () => {
  assert.equal(
    adviceByQuestion([{ address: "10.0.0.11:8434" }])["Is a the first node?"],
    "If so, restart this agent with its own address as the seed: --seed 10.0.0.12:8434",
  );
});

test("the loopback notice stays in a cluster unless the user chose loopback", () => {
  const loopback = {
    chosen: false,
    flags: "--listen 10.0.0.11",
    message: "listening on loopback only, so other machines cannot join: restart with --listen 10.0.0.11",
  };
  const text = "Listening on loopback only, so other machines cannot join. Restart with --listen 10.0.0.11.";
  assert.equal(textContent(loopbackNotice(loopback, true)), text);
  assert.equal(textContent(loopbackNotice(loopback, false)), text);
  assert.equal(textContent(loopbackNotice({ ...loopback, chosen: true }, true)), text);
  assert.equal(loopbackNotice({ ...loopback, chosen: true }, false), null);
  assert.equal(loopbackNotice(undefined, true), null);
});
