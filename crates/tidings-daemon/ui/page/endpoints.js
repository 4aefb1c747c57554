/**
 * Defines the API endpoints that the page polls in addition to the event stream, the types of their responses, and where each
 * response is stored in `App`. The polling itself is done by `poller.js`.
 */

import { hasDeparted } from "./cluster.js";
import { presentChanges, presentInstance } from "./responses.js";
import { currentListingRequest, listingPath } from "./shared-listing.js";
import { applyWriteTimes } from "./store.js";
import { parseViews, recordConfirmedWrites } from "./views.js";

/** @import { Evidence } from "./facts.js" */
/** @import { App } from "./main.js" */

/**
 * @typedef Member A node as `/v1/members` returns it.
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
 * @property {number} [lastContactAt] the time of the last contact by the agent's clock; computed by the page
 * @property {string} [release]
 * @property {string | null} [zone]
 * @property {string} [api] the address of the node's API and web page
 * @property {number} [place] the node's position on the ring of node ids
 *
 * @typedef Instance An instance of a service.
 * @property {string} service
 * @property {string} [original_name] the name that a Consul client chose, if the API's `service` differs from it
 * @property {string} [serviceLabel] the API's `service`; set by the page, which replaces `service` with the original name
 * @property {string} id
 * @property {string} node
 * @property {string} address
 * @property {number} port
 * @property {Record<string, string>} tags
 * @property {number} weight
 * @property {string | null} zone
 * @property {"passing" | "failing" | "maintenance"} health
 * @property {boolean} live
 * @property {boolean} [doubtful] `true` if the instance was last known to pass, but that cannot be confirmed now
 * @property {string} [reason]
 * @property {string} [since]
 * @property {string} [healthSince] the API's `since`, if the page has replaced that with the start of an outage
 * @property {boolean} [checked] `false` if the instance has no health check
 * @property {CheckResult} [check] present only if the request asked for checks
 *
 * @typedef CheckResult The latest health check of an instance.
 * @property {"answered" | "silent" | "none" | "older"} state whether the instance's node answered the query for this result
 * @property {string} [at]
 * @property {boolean} [passed]
 * @property {number} [took_ms]
 * @property {number} [failures] the number of consecutive failures
 * @property {string} [output]
 * @property {string} [what] the check's target, such as its URL
 * @property {number} [every_ms]
 *
 * @typedef TimelineChange A state change of a node, or a health change of an instance if `service` is set.
 * @property {string} at
 * @property {string} node
 * @property {string} [state]
 * @property {string} [service]
 * @property {string} [original_name]
 * @property {string} [id]
 * @property {string} [health]
 * @property {string} [was] the previous state or health; absent if there was none
 * @property {CrashEvidence} [crash]
 * @property {string} [reason]
 * @property {string | null} [zone]
 * @property {Record<string, string>} [tags]
 *
 * @typedef Timeline The recent changes and counters of the cluster, as `/v1/timeline` returns them.
 * @property {string} at
 * @property {string} began when the agent started
 * @property {TimelineChange[]} changes oldest first
 * @property {SharedChange[]} [shared_changes] oldest first
 * @property {number} omitted
 * @property {{every_ms: number, values: {at: string, writes: number, live: number, suspected: number, unreachable: number}[]}} counts
 *
 * @typedef SharedChange What one request has changed in the shared keys.
 * @property {string} at
 * @property {string} [writer]
 * @property {KeySummary} [set]
 * @property {KeySummary} [deleted]
 *
 * @typedef {{count: number, names: string[], prefix: string}} KeySummary
 *
 * @typedef Topic A topic on which nodes have published.
 * @property {string} topic
 * @property {{node: string, seq: number, at?: string, kept: number}[]} publishers ordered by their latest message, newest first
 *
 * @typedef SharedKey A key that belongs to the cluster, as `/v1/shared` lists it.
 * @property {string} key
 * @property {string} [value]
 * @property {string} [value_base64] replaces `value` if the value is not UTF-8
 * @property {string} writer
 * @property {string} written_at
 * @property {number} [flags] a 64-bit integer, which parsing may have rounded
 *
 * @typedef SharedListing The last good page of a folder or of a search of the shared keys.
 * @property {import("./shared-listing.js").ListingRequest} [request] what the page lists
 * @property {SharedKey[]} [keys]
 * @property {{prefix: string, keys: number}[]} [folders]
 * @property {string} [next] the name at which the next page begins
 * @property {string} [warning]
 * @property {boolean} [never_written] whether the agent has never seen a shared key; any `keys` are then from an earlier listing
 * @property {string} [unusable_map] why the agent cannot use the map on its disk
 * @property {unknown} [error] the error of the latest request, if that failed
 *
 * @typedef Seed A configured seed, and whether it answers.
 * @property {string} address
 * @property {number} attempts the number of attempts since the last answer
 * @property {string} [answered_at] the time of the last answer; absent if the seed never answered
 * @property {string} [source] where the seed was configured
 *
 * @typedef TrafficSample The agent's round, traffic and drop counters at one moment.
 * @property {number} sampledAt
 * @property {number} rounds
 * @property {number} sentBytes
 * @property {Record<string, number>} dropped
 *
 * @typedef EvidenceSample The failure detection data (such as failed probes) about the displayed node at one moment.
 * @property {number} sampledAt
 * @property {Evidence} evidence
 *
 * @typedef CrashEvidence Why the crash watch concluded that a node's process has ended, besides the closed gossip port.
 * @property {boolean} watch_closed
 * @property {string} [confirmed_by] another node that also found the port closed
 *
 * @typedef HistoryEntry A state transition in a node's history.
 * @property {string} at
 * @property {string} state
 * @property {string} [cause]
 * @property {number} [phi]
 * @property {CrashEvidence} [crash]
 * @property {{name: string, failed: number}[]} [accusers]
 * @property {number} [quiet_ms]
 * @property {string} [heard_through] for a node that is live again, the peer that had contact with it
 */

/**
 * Returns whether the cluster is too large to draw the activity of every node.
 * @param {App} app
 */
const isLargeCluster = (app) => app.state.snapshot.nodes.size > 140;

/**
 * Returns the definitions of all feeds (the API endpoints that the page polls), keyed by name.
 * @param {App} app
 * @returns {Record<string, import("./poller.js").Feed>}
 */
// eslint-disable-next-line max-lines-per-function -- This is one table of all feeds.
export function defineFeeds(app) {
  return {
    status: { path: () => "v1/status", intervalMs: () => 2_000, onResponse: (status) => onStatus(app, status) },
    members: {
      path: () => "v1/members",
      intervalMs: () => (isLargeCluster(app) ? 10_000 : 5_000),
      onResponse: (members, requestedAt) => onMembers(app, members, requestedAt),
    },
    services: {
      path: () => "v1/services",
      intervalMs: () => (isLargeCluster(app) ? 10_000 : 3_000),
      onResponse: (body) => {
        app.services = body.map(presentInstance);
      },
    },
    timeline: {
      path: () => `v1/timeline?since=${app.route.params.span === "day" ? "24h" : "1h"}`,
      intervalMs: () => 10_000,
      onResponse(body) {
        // The last interval is still incomplete.
        if (body.counts.values.length > 1) body.counts.values.pop();
        app.timeline = { ...body, changes: presentChanges(body.changes) };
      },
    },
    checks: {
      path: () =>
        `v1/services/${encodeURIComponent(app.route.screen === "service" ? app.route.name : firstFailingService(app))}?checks=true`,
      intervalMs: () => 3_000,
      onResponse: (body) => {
        app.checks = body.map(presentInstance);
      },
    },
    evidence: {
      path: () =>
        `v1/kv?partial&prefix=tidings/none${app.route.screen === "node" ? `&owner=${encodeURIComponent(app.route.name)}` : ""}`,
      intervalMs: () => (app.route.screen === "node" ? 300 : isLargeCluster(app) ? 4_000 : 1_000),
      onResponse: (owners) => onEvidence(app, owners),
    },
    views: {
      path: () => "v1/views",
      // Polling is costly, because each node compares its whole state to answer.
      intervalMs: () => (isLargeCluster(app) ? 5_000 : 2_000),
      onResponse(body) {
        app.views = parseViews(body, app.views);
        recordConfirmedWrites(app.confirmedWrites, app.views, app.state);
      },
    },
    writeTimes: {
      path: () => "v1/kv?partial",
      // The first response ends the polling, so this is only the delay before a retry.
      intervalMs: () => 5_000,
      onResponse(/** @type {{entries: Parameters<typeof applyWriteTimes>[1]}[]} */ owners) {
        applyWriteTimes(
          app.state,
          owners.flatMap((owner) => owner.entries),
        );
        if (app.views) recordConfirmedWrites(app.confirmedWrites, app.views, app.state);
      },
    },
    history: {
      path: () => `v1/members/${encodeURIComponent(app.route.name)}/history`,
      intervalMs: () => 3_000,
      onResponse: (body) => {
        app.history = body;
      },
    },
    shared: {
      path: () => listingPath(currentListingRequest(app)),
      // `onStatus` refreshes the listing when it changes.
      intervalMs: () => (app.shared.error ? 2_000 : 30_000),
      onResponse: (body) => {
        const { keys = [], folders } = app.shared;
        const request = currentListingRequest(app);
        // The store may have been lost, in which case this page may have the only copy.
        app.shared = body.never_written ? { ...body, request, keys, folders } : { ...body, request };
      },
      onError(error) {
        app.shared.error = error;
        app.redraw();
      },
    },
    topics: {
      path: () => "v1/topics",
      intervalMs: () => 3_000,
      onResponse: (body) => {
        app.topics = body;
      },
    },
    exchanges: {
      path: () => (app.demo && !isLargeCluster(app) ? "v1/demo/exchanges" : "v1/exchanges"),
      intervalMs: () => (app.demo && !isLargeCluster(app) ? 200 : 1_000),
      onResponse: (body) => {
        app.exchanges = body;
      },
    },
    demo: {
      path: () => "v1/demo",
      intervalMs: () => (app.demo?.over ? 1_000 : 250),
      onResponse(demo) {
        app.demo = demo;
        // The demo reports its round interval, which would otherwise take a while to estimate.
        app.roundIntervalMs = demo.interval_ms;
      },
      onUnsupported: () => {
        app.demo = null;
      },
    },
  };
}

/**
 * Returns the name of the first service with a failing instance, or an empty string if there is none. The page fetches the health
 * check results of this service.
 * @param {App} app
 */
export const firstFailingService = (app) =>
  app.services?.find((instance) => instance.health === "failing" && !hasDeparted(instance))?.service ?? "";

/**
 * Stores the member list, converting each member's time since the last contact into a timestamp.
 * @param {App} app
 * @param {Member[]} members
 * @param {number} requestedAt
 */
function onMembers(app, members, requestedAt) {
  const lastContactTime = (/** @type {Member} */ { last_contact_ms: elapsedMs }) =>
    elapsedMs === undefined ? undefined : requestedAt + app.clockOffset - elapsedMs;
  app.members = new Map(members.map((member) => [member.name, { ...member, lastContactAt: lastContactTime(member) }]));
}

/**
 * Stores the agent's status, and estimates the gossip round interval from the agent's round counter over the last minute.
 * @param {App} app
 * @param {any} status
 */
function onStatus(app, status) {
  const { sent, dropped, rounds } = status;
  const latest = { sampledAt: Date.now(), rounds, sentBytes: sent.datagram_bytes + sent.stream_bytes, dropped };
  const recentSamples = app.trafficSamples.filter(
    (sample) => sample.sampledAt > latest.sampledAt - 60_000 && sample.rounds <= rounds,
  );
  const previousShared = app.status?.shared;
  if (status.shared?.index !== previousShared?.index || status.shared?.ready !== previousShared?.ready)
    for (const name of ["shared", "timeline"]) app.refreshFeed(name);
  app.status = status;
  app.trafficSamples = [...recentSamples, latest];
  const oldest = app.trafficSamples[0];
  if (!app.demo && rounds > oldest.rounds + 2)
    app.roundIntervalMs = (latest.sampledAt - oldest.sampledAt) / (rounds - oldest.rounds);
}

/**
 * Stores the agent's failure detection data (such as failed probes) about suspected nodes. For the node on screen, also keeps the
 * last minute of that data.
 * @param {App} app
 * @param {{name: string, suspected: Evidence | null}[]} owners
 */
function onEvidence(app, owners) {
  const evidenceByNode = owners.flatMap(({ name, suspected }) =>
    suspected ? [/** @type {[string, Evidence]} */ ([name, suspected])] : [],
  );
  app.evidence = new Map(evidenceByNode);
  const displayedNodeEvidence = app.evidence.get(app.route.name);
  const now = Date.now() + app.clockOffset;
  if (displayedNodeEvidence)
    app.evidenceSamples = [
      ...app.evidenceSamples.filter((sample) => sample.sampledAt > now - 60_000),
      { sampledAt: now, evidence: displayedNodeEvidence },
    ];
}
