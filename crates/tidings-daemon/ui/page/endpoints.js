/** What the agent is asked beside its events, and where the answers go. */

import { confirm, read } from "./views.js";

/**
 * @typedef {import("./main.js").App} App
 * @typedef {import("./facts.js").Evidence} Evidence
 *
 * @typedef Member A node as `/v1/members` returns it. Earlier releases leave fields out.
 * @property {string} name
 * @property {string} address
 * @property {string} state
 * @property {boolean} answers
 * @property {number} phi
 * @property {number} keys
 * @property {number} generation
 * @property {number} [forgotten_in_ms]
 * @property {string} [since]
 * @property {string} [suspected_since]
 * @property {number} [last_contact_ms]
 * @property {number} [contactAt] the time of the last contact, by the agent's clock
 * @property {string} [release]
 * @property {string | null} [zone]
 * @property {string} [api] the address of its page
 * @property {number} [place]
 *
 * @typedef Instance An instance of a service.
 * @property {string} service
 * @property {string} id
 * @property {string} node
 * @property {string} address
 * @property {number} port
 * @property {Record<string, string>} tags
 * @property {number} weight
 * @property {string | null} zone
 * @property {"passing" | "failing" | "maintenance"} health
 * @property {boolean} live
 * @property {boolean} [doubtful] `true` if it was last known to pass, and that can't be confirmed now
 * @property {string} [reason]
 * @property {string} [since]
 * @property {boolean} [checked] `false` if it has no check
 * @property {Check} [check] only where it was asked for
 *
 * @typedef Check The last check of an instance.
 * @property {"answered" | "silent" | "none" | "older"} state whether its node said it
 * @property {string} [at]
 * @property {boolean} [passed]
 * @property {number} [took_ms]
 * @property {number} [failures] how many have failed in a row
 * @property {string} [output]
 * @property {string} [what] the check itself
 * @property {number} [every_ms]
 *
 * @typedef Change Something that happened to a node, or to an instance if there is a `service`.
 * @property {string} at
 * @property {string} node
 * @property {string} [state]
 * @property {string} [service]
 * @property {string} [id]
 * @property {string} [health]
 * @property {string} [was] the state or health before; absent if there was none
 * @property {string} [reason]
 * @property {string | null} [zone]
 * @property {Record<string, string>} [tags]
 *
 * @typedef Timeline
 * @property {string} at
 * @property {string} began when the agent started
 * @property {Change[]} changes the oldest first
 * @property {number} omitted
 * @property {{every_ms: number, values: {at: string, writes: number, live: number, suspected: number, unreachable: number}[]}} counts
 *
 * @typedef Topic A topic on which nodes have published.
 * @property {string} topic
 * @property {{node: string, seq: number, at?: string, kept: number}[]} publishers the one of the last message first
 *
 * @typedef Seed
 * @property {string} address
 * @property {number} attempts since the last answer
 * @property {string} [answered_at] the last answer; absent if there was none
 * @property {string} [source] where the setting comes from
 *
 * @typedef Reading What the agent had sent and dropped at some moment.
 * @property {number} at
 * @property {number} rounds
 * @property {number} sent
 * @property {Record<string, number>} dropped
 *
 * @typedef Sample What spoke against the node on the screen at some moment.
 * @property {number} at
 * @property {Evidence} evidence
 *
 * @typedef Past A state that a node came to.
 * @property {string} at
 * @property {string} state
 * @property {string} [cause]
 * @property {number} [phi]
 * @property {{name: string, failed: number}[]} [accusers]
 * @property {number} [quiet_ms]
 * @property {string} [heard_through] who heard from the node again
 */

/** Whether there are too many nodes to draw what all of them do. @param {App} app */
const isLarge = (app) => app.state.scene.nodes.size > 140;

/**
 * @param {App} app
 * @returns {Record<string, import("./poller.js").Feed>}
 */
export function questions(app) {
  return {
    status: { path: () => "v1/status", every: () => 2_000, take: (status) => takeStatus(app, status) },
    members: {
      path: () => "v1/members",
      every: () => (isLarge(app) ? 10_000 : 5_000),
      take: (all, asked) => takeMembers(app, all, asked),
    },
    services: {
      path: () => "v1/services",
      every: () => (isLarge(app) ? 10_000 : 3_000),
      take: (body) => void (app.services = body),
    },
    timeline: {
      path: () => `v1/timeline?since=${app.route.params.span === "day" ? "24h" : "1h"}`,
      every: () => 10_000,
      take(body) {
        // The last span is not over yet.
        if (body.counts.values.length > 1) body.counts.values.pop();
        app.timeline = body;
      },
      lack: () => void (app.timeline = null),
    },
    checks: {
      path: () => `v1/services/${encodeURIComponent(app.route.screen === "service" ? app.route.name : failing(app))}?checks=true`,
      every: () => 3_000,
      take: (body) => void (app.checks = body),
    },
    evidence: {
      path: () => `v1/kv?prefix=tidings/none${app.route.screen === "node" ? `&owner=${encodeURIComponent(app.route.name)}` : ""}`,
      every: () => (app.route.screen === "node" ? 300 : isLarge(app) ? 4_000 : 1_000),
      take: (all) => takeEvidence(app, all),
    },
    views: {
      path: () => "v1/views",
      // Each node compares all that it holds for an answer.
      every: () => (isLarge(app) ? 5_000 : 2_000),
      take(body) {
        app.views = read(body, app.views);
        confirm(app.had, app.views, app.state);
      },
      lack: () => void (app.views = null),
    },
    history: {
      path: () => `v1/members/${encodeURIComponent(app.route.name)}/history`,
      every: () => 3_000,
      take: (body) => void (app.history = body),
    },
    topics: { path: () => "v1/topics", every: () => 3_000, take: (body) => void (app.topics = body) },
    exchanges: {
      path: () => (app.demo && !isLarge(app) ? "v1/demo/exchanges" : "v1/exchanges"),
      every: () => (app.demo && !isLarge(app) ? 200 : 1_000),
      take: (body) => void (app.exchanges = body),
    },
    demo: {
      path: () => "v1/demo",
      every: () => (app.demo?.over ? 1_000 : 250),
      take(demo) {
        app.demo = demo;
        // The rounds of an agent have to be counted for a while.
        app.interval = demo.interval_ms;
      },
      lack: () => void (app.demo = null),
    },
  };
}

/** The service whose checks tell most: the first one that fails. @param {App} app */
export const failing = (app) => app.services?.find((one) => one.health === "failing")?.service ?? "";

/** @param {App} app @param {Member[]} all @param {number} asked */
function takeMembers(app, all, asked) {
  const contact = (/** @type {Member} */ { last_contact_ms: ms }) => (ms === undefined ? undefined : asked + app.ahead - ms);
  app.members = new Map(all.map((one) => [one.name, { ...one, contactAt: contact(one) }]));
}

/** @param {App} app @param {any} status */
function takeStatus(app, status) {
  const { sent, dropped, rounds } = status;
  const reading = { at: Date.now(), rounds, sent: sent.datagram_bytes + sent.stream_bytes, dropped };
  const former = app.readings.filter((one) => one.at > reading.at - 60_000 && one.rounds <= rounds);
  app.status = status;
  app.readings = [...former, reading];
  const first = app.readings[0];
  if (!app.demo && rounds > first.rounds + 2) app.interval = (reading.at - first.at) / (rounds - first.rounds);
}

/** @param {App} app @param {{name: string, suspected: Evidence | null}[]} all */
function takeEvidence(app, all) {
  const known = all.flatMap(({ name, suspected }) => (suspected ? [/** @type {[string, Evidence]} */ ([name, suspected])] : []));
  app.evidence = new Map(known);
  const own = app.evidence.get(app.route.name);
  const at = Date.now() + app.ahead;
  if (own) app.samples = [...app.samples.filter((one) => one.at > at - 60_000), { at, evidence: own }];
}
