/**
 * Has one tab of a browser read the events, and tell the others: a browser opens few connections to one host.
 *
 * The tabs find each other by a `BroadcastChannel`. (Locks would do as well, but pages from another machine without TLS
 * have none.) A hidden tab takes no part. When the reader goes, another tab goes on where it was.
 */

/**
 * What a tab does for the others.
 * @typedef Part
 * @property {() => () => void} read begins to read the events; returns what ends that
 * @property {() => unknown} state all that the tab knows
 * @property {(state: any) => void} load takes what another tab knows
 * @property {(news: any) => void} take takes what the reader has told
 * @property {() => void} hurry has the reader try again at once
 */

/**
 * @typedef {"away" | "seeking" | "reading" | "listening"} Role
 * @typedef {{kind: "who" | "here" | "bye" | "hurry", from: string}
 *   | {kind: "state", from: string, to: string, state: unknown}
 *   | {kind: "news", from: string, news: unknown}} Message
 */

/** How often the reader says that it is there, and after how long without a word the others look for a new one. */
const [HERE, LOST] = [2_000, 5_000];

/**
 * @param {string} name of the channel
 * @param {Part} part
 * @param {number} [wait] how long another tab has to answer, in milliseconds
 */
export function share(name, part, wait = 120) {
  const channel = new BroadcastChannel(name);
  const me = Math.random().toString(36).slice(2);
  /** @type {Role} */
  let role = "away";
  /** The reader whose state this tab has, while it listens. News of another one would not fit it. */
  let reader = "";
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  let end = () => {};
  const post = (/** @type {Message} */ message) => channel.postMessage(message);

  /**
   * @param {Role} next
   * @param {() => void} [then] what to do after `ms`
   * @param {number} [ms]
   */
  function become(next, then, ms) {
    clearTimeout(timer);
    if (role === "reading" && next !== "reading") end();
    role = next;
    if (then) timer = setTimeout(then, ms);
  }
  /** @param {number} [patience] how long to wait for the state of a reader before this tab reads itself */
  function seek(patience = wait * (1 + Math.random())) {
    become("seeking", lead, patience);
    post({ kind: "who", from: me });
  }
  function lead() {
    if (role !== "reading") end = part.read();
    become("reading", lead, HERE);
    post({ kind: "here", from: me });
  }
  const listen = () => become("listening", () => seek(), LOST);

  channel.onmessage = ({ data }) => {
    const message = /** @type {Message} */ (data);
    if (role === "reading") {
      if (message.kind === "who") post({ kind: "state", from: me, to: message.from, state: part.state() });
      else if (message.kind === "hurry") part.hurry();
      // Two tabs read: the one with the lower name goes on.
      else if (message.kind === "here" || message.kind === "news") message.from < me ? seek(LOST) : lead();
    } else if (role === "seeking") {
      // Another tab has begun to read since this one asked. It may be too busy to answer at once.
      if (message.kind === "here") seek(LOST);
      if (message.kind === "bye") seek();
      if (message.kind !== "state" || message.to !== me) return;
      reader = message.from;
      part.load(message.state);
      listen();
    } else if (role === "listening") {
      const isReaders = message.from === reader;
      if (message.kind === "bye" && isReaders) seek();
      if (message.kind !== "here" && message.kind !== "news") return;
      // Of two readers one gives way, and this tab can't know which.
      if (!isReaders) return seek(LOST);
      listen();
      if (message.kind === "news") part.take(message.news);
    }
  };

  return {
    /** Takes part. */
    come: () => void (role === "away" && seek()),
    /** Takes no part any more, as a hidden tab. */
    go() {
      if (role === "reading") post({ kind: "bye", from: me });
      become("away");
    },
    /** Tells the others, if this tab reads. @param {unknown} news */
    tell: (news) => void (role === "reading" && post({ kind: "news", from: me, news })),
    /** Has the reader try again at once. */
    hurry: () => (role === "reading" ? part.hurry() : post({ kind: "hurry", from: me })),
    close: () => (become("away"), channel.close()),
    role: () => role,
  };
}
