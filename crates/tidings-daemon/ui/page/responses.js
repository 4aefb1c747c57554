/** Converts instances and changes from the form in which the API returns them to the form in which the page shows them. */

/** @import { Instance, TimelineChange } from "./endpoints.js" */

/**
 * Each pair is the start of a failure message as nodes gossip it, and the wording that the command line shows. A test compares
 * this list with the one in `tidings-api`.
 */
export const CHECK_MESSAGE_REWRITES = [
  ["it takes no connection", "the health check cannot connect"],
  ["it was not checked yet", "the health check has not run yet"],
  ["it answers with status", "the health check returned status"],
  ["its check was lost in a restart", "the health check was lost when the agent restarted"],
  ["no result within", "the check timed out after"],
  ["it was not registered again within", "no heartbeat arrived within the TTL of"],
  ["reported as failing", "the last heartbeat reported a failure"],
  ["the host of its check is not found", "cannot resolve the check's host name"],
  ["its check is not a valid HTTP request", "the check is not a valid HTTP request"],
  ["it redirects to", "the request was redirected to"],
  ["it redirects more than", "the request was redirected more than"],
  ["its TLS handshake fails", "the TLS handshake failed"],
  ["its answer is not HTTP", "the response is not valid HTTP"],
  ["its certificate can't be verified", "cannot verify the TLS certificate"],
  ["its command can't be run", "cannot run the check command"],
  ["its command ended with exit status:", "the check command exited with status"],
  ["its command ended with", "the check command ended with"],
  ["its command was lost", "cannot get the check command's exit status"],
  ["the agent stood still during the check", "the agent was paused during the check"],
  ["the machine has lost the address of its node", "this machine no longer has the node's IP address"],
  ["the agent was restarted without Consul's API", "the agent was restarted with its Consul API disabled"],
];

/**
 * Rewords the message of a failed health check. Other text is returned unchanged.
 * @param {string | undefined} message
 */
function rewordCheckMessage(message) {
  const rewrite = CHECK_MESSAGE_REWRITES.find(([start]) => message?.startsWith(start));
  return rewrite ? `${rewrite[1]}${message?.slice(rewrite[0].length)}` : message;
}

/**
 * Names an instance's service as its Consul client does, because different services may share a label, and rewords its messages.
 * @param {Instance} instance
 * @returns {Instance}
 */
export const presentInstance = ({ check, ...instance }) => ({
  ...instance,
  service: instance.original_name ?? instance.service,
  serviceLabel: instance.service,
  reason: rewordCheckMessage(instance.reason),
  check: check && { ...check, output: rewordCheckMessage(check.output) },
});

/**
 * Does the same as `presentInstance` for the changes of the timeline, oldest first. A deregistration does not carry the original
 * name, so it gets that of the instance's previous change.
 * @param {TimelineChange[]} changes
 * @returns {TimelineChange[]}
 */
export function presentChanges(changes) {
  /** @type {Map<string, string>} */
  const nameByInstance = new Map();
  return changes.map((change) => {
    if (change.service === undefined) return change;
    const key = `${change.node} ${change.service} ${change.id}`;
    if (change.health !== "deregistered") nameByInstance.set(key, change.original_name ?? change.service);
    return { ...change, service: nameByInstance.get(key) ?? change.service, reason: rewordCheckMessage(change.reason) };
  });
}
