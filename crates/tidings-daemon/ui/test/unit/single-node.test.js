import assert from "node:assert/strict";
import { test } from "node:test";

import { loopbackNotice } from "../../page/single-node.js";
import { verdict } from "../../page/verdict.js";
import { known, textOf } from "../fixtures.js";

const CAUSE = "Can other machines join it?";

/** Returns the advice of a node whose seeds are silent, by question. @param {{address: string, found?: string[]}[]} seeds */
function advice(seeds) {
  const status = { gossip: "10.0.0.12:8434", seeds: seeds.map((seed) => ({ ...seed, attempts: 9 })) };
  return Object.fromEntries(
    verdict(known({ a: "live" }, { status })).rows.map(([question, answer]) => [question, textOf(answer)]),
  );
}

test("a silent seed on another machine may listen on loopback only", () => {
  assert.match(advice([{ address: "first:8434", found: ["10.0.0.11:8434"] }])[CAUSE], /loopback only.* --listen 10\.0\.0\.11$/);
  assert.match(advice([{ address: "[fd00::11]:9000" }])[CAUSE], / --listen '\[fd00::11\]:9000'$/);
  assert.match(advice([{ address: "10.0.0.11:8434" }, { address: "10.0.0.13:8434" }])[CAUSE], / --listen ITS_ADDRESS$/);
  assert.equal(advice([{ address: "127.0.0.1:9" }])[CAUSE], undefined);
  assert.equal(advice([{ address: "misspelled:8434", found: [] }])[CAUSE], undefined);
});

test("the first node is told to be its own seed, which keeps it off loopback", () => {
  assert.equal(
    advice([{ address: "10.0.0.11:8434" }])["Is a the first node?"],
    "Then restart it with its own address as the seed: --seed 10.0.0.12:8434",
  );
});

test("the loopback notice stays in a cluster unless the user chose loopback", () => {
  const loopback = {
    chosen: false,
    flags: "--listen 10.0.0.11",
    message: "listening on loopback only, so other machines cannot join: restart with --listen 10.0.0.11",
  };
  const text = "Listening on loopback only, so other machines cannot join. Restart with --listen 10.0.0.11.";
  assert.equal(textOf(loopbackNotice(loopback, true)), text);
  assert.equal(textOf(loopbackNotice(loopback, false)), text);
  assert.equal(textOf(loopbackNotice({ ...loopback, chosen: true }, true)), text);
  assert.equal(loopbackNotice({ ...loopback, chosen: true }, false), null);
  assert.equal(loopbackNotice(undefined, true), null);
});
