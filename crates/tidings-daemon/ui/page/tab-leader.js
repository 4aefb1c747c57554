/**
 * Elects one tab of the browser to read the event stream and forward it to the other tabs, because a browser opens only a few
 * connections to each host.
 *
 * The tabs find each other through a `BroadcastChannel`. Web Locks would also work, but they are unavailable to pages served from
 * another machine without TLS. Hidden tabs do not take part. When the leader leaves, another tab resumes the stream where it
 * stopped.
 */

/**
 * The callbacks through which the leader election tells a browser tab to read the event stream, or to apply the leader tab's
 * updates.
 * @typedef TabCallbacks
 * @property {() => () => void} startStreaming starts reading the event stream, and returns a function that stops it
 * @property {() => unknown} exportState returns the tab's whole state, for a new follower
 * @property {(state: any) => void} importState replaces the tab's state with the leader's
 * @property {(update: any) => void} onUpdate applies an update from the leader
 * @property {() => void} retryNow makes the leader reconnect immediately
 */

/**
 * @typedef {"inactive" | "seeking" | "leader" | "follower"} TabRole
 * @typedef {{kind: "findLeader" | "heartbeat" | "resign" | "retryNow", from: string}
 *   | {kind: "state", from: string, to: string, state: unknown}
 *   | {kind: "update", from: string, update: unknown}} TabMessage
 */

/** The leader tab announces itself to the other browser tabs at this interval. */
const HEARTBEAT_INTERVAL_MS = 2_000;
/** The other browser tabs start an election after this long without a message from the leader tab. */
const LEADER_TIMEOUT_MS = 5_000;

/**
 * Creates the object through which this browser tab takes part in electing a leader tab. The tab takes part once `join` is
 * called.
 * @param {string} channelName
 * @param {TabCallbacks} callbacks
 * @param {number} [replyTimeoutMs] how long to wait for a leader to reply
 */
// eslint-disable-next-line max-lines-per-function -- This is one state machine, whose handlers share the tab's role and timer.
export function createTabGroup(channelName, callbacks, replyTimeoutMs = 120) {
  const channel = new BroadcastChannel(channelName);
  const tabId = Math.random().toString(36).slice(2);
  /** @type {TabRole} */
  let role = "inactive";
  /** Identifies the leader tab from which this tab copied its state. Updates from any other leader would not match that state. */
  let leaderId = "";
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let stopStreaming = () => {};
  const post = (/** @type {TabMessage} */ message) => channel.postMessage(message);

  /**
   * @param {TabRole} nextRole
   * @param {() => void} [onTimeout] is called after `timeoutMs`, unless the role is set again first
   * @param {number} [timeoutMs]
   */
  function setRole(nextRole, onTimeout, timeoutMs) {
    clearTimeout(timer);
    if (role === "leader" && nextRole !== "leader") stopStreaming();
    role = nextRole;
    if (onTimeout) timer = setTimeout(onTimeout, timeoutMs);
  }
  /**
   * Asks the leader tab for its state. If no reply arrives within `timeoutMs`, this tab becomes the leader.
   * @param {number} [timeoutMs]
   */
  function seekLeader(timeoutMs = replyTimeoutMs * (1 + Math.random())) {
    setRole("seeking", becomeLeader, timeoutMs);
    post({ kind: "findLeader", from: tabId });
  }
  function becomeLeader() {
    if (role !== "leader") stopStreaming = callbacks.startStreaming();
    setRole("leader", becomeLeader, HEARTBEAT_INTERVAL_MS);
    post({ kind: "heartbeat", from: tabId });
  }
  const becomeFollower = () => setRole("follower", () => seekLeader(), LEADER_TIMEOUT_MS);

  /** @param {TabMessage} message */
  function onMessageAsLeader(message) {
    if (message.kind === "findLeader") post({ kind: "state", from: tabId, to: message.from, state: callbacks.exportState() });
    if (message.kind === "retryNow") callbacks.retryNow();
    if (message.kind !== "heartbeat" && message.kind !== "update") return;
    // If there are two leaders, the one with the lower id stays.
    if (message.from < tabId) seekLeader(LEADER_TIMEOUT_MS);
    else becomeLeader();
  }
  /** @param {TabMessage} message */
  function onMessageWhileSeeking(message) {
    // Another tab has become the leader since this one asked, and may be too busy to reply at once.
    if (message.kind === "heartbeat") seekLeader(LEADER_TIMEOUT_MS);
    if (message.kind === "resign") seekLeader();
    if (message.kind !== "state" || message.to !== tabId) return;
    leaderId = message.from;
    callbacks.importState(message.state);
    becomeFollower();
  }
  /** @param {TabMessage} message */
  function onMessageAsFollower(message) {
    const isFromLeader = message.from === leaderId;
    if (message.kind === "resign" && isFromLeader) seekLeader();
    if (message.kind !== "heartbeat" && message.kind !== "update") return;
    // One of two leaders will step down, and this tab cannot know which.
    if (!isFromLeader) return seekLeader(LEADER_TIMEOUT_MS);
    becomeFollower();
    if (message.kind === "update") callbacks.onUpdate(message.update);
  }
  channel.onmessage = ({ data }) => {
    if (role === "leader") onMessageAsLeader(data);
    else if (role === "seeking") onMessageWhileSeeking(data);
    else if (role === "follower") onMessageAsFollower(data);
  };

  return {
    /** Joins the election. */
    join() {
      if (role === "inactive") seekLeader();
    },
    /** Leaves the election, for example because the tab is hidden. */
    leave() {
      if (role === "leader") post({ kind: "resign", from: tabId });
      setRole("inactive");
    },
    /**
     * Forwards an update to the followers, if this tab is the leader.
     * @param {unknown} update
     */
    broadcast(update) {
      if (role === "leader") post({ kind: "update", from: tabId, update });
    },
    /** Makes the leader tab reconnect to the agent's event stream immediately. */
    retryNow: () => (role === "leader" ? callbacks.retryNow() : post({ kind: "retryNow", from: tabId })),
    close() {
      setRole("inactive");
      channel.close();
    },
    role: () => role,
  };
}
