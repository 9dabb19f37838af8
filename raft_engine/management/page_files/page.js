// Polls GET /v1/cluster and follows GET /v1/events. The page sends nothing but GETs, and only to the node that it came from.

const POLL_MS = 1000;
const HIDDEN_POLL_MS = 5000; // a hidden tab still shows its title
const REPLY_MS = 5000;
const STREAM_SILENT_MS = 40000; // the node sends a sign of life every 15 s
const TOKEN = "raft-token";

// With the origin, a path that begins with two slashes names no other host, and a login in the page's URL stays out.
const base = location.origin + location.pathname.replace(/\/?$/, "/");
let stream = null; // ends the stream of events, while there is one
let lastEventId = null;
let wake = () => {};

async function get(path, options = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { ...options.headers, ...(token ? { Authorization: `Bearer ${token}` } : {}) };
  return fetch(base + path, { cache: "no-store", credentials: "same-origin", redirect: "manual", ...options, headers });
}

// Yields the fields of each server-sent event. EventSource cannot send a token.
async function* eventsIn(reply) {
  const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
  let waiting = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const blocks = (waiting + value).split("\n\n");
    waiting = blocks.pop();
    for (const block of blocks) {
      yield Object.fromEntries(block.split("\n").map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 2)]));
    }
  }
}

// Follows the stream until it ends, for whatever reason. The next poll that succeeds begins another one.
async function follow(node) {
  stream = new AbortController();
  const watch = () => setTimeout(() => stream.abort(), STREAM_SILENT_MS);
  let watchdog = watch();
  try {
    const reply = await get("v1/events", { signal: stream.signal, headers: lastEventId ? { "Last-Event-ID": lastEventId } : {} });
    if (!reply.ok) return;
    say("interrupted", "");
    for await (const { id, event, data } of eventsIn(reply)) {
      clearTimeout(watchdog);
      watchdog = watch();
      lastEventId = id ?? lastEventId;
      noteStreamed(event, data, node);
      if (event && event !== "status") wake();
    }
  } catch {
    // The connection has ended, and `finally` says so.
  } finally {
    clearTimeout(watchdog);
    stream = null;
    say("interrupted", "The stream of events is interrupted, so some may be missing. The page keeps trying to reconnect.");
  }
}

async function askForToken(refusal) {
  showLogin(sessionStorage.getItem(TOKEN) === null ? "" : refusal);
  sessionStorage.removeItem(TOKEN);
  await new Promise((resolve) => byId("login").addEventListener("submit", (event) => (event.preventDefault(), resolve()), { once: true }));
  sessionStorage.setItem(TOKEN, byId("token").value.trim());
  byId("token").value = "";
  byId("login").hidden = true;
}

// Returns the `cluster`, or else the node's `refusal` of the token, or else another `failure`.
async function ask() {
  if (/[^ -~]/.test(sessionStorage.getItem(TOKEN) ?? "")) { // `fetch` would fail, as if the node did not answer
    return { refusal: "it has a character that no token has, such as a curly quote or an invisible space" };
  }
  try {
    const reply = await get("v1/cluster", { signal: AbortSignal.timeout(REPLY_MS) });
    const type = reply.headers.get("content-type") ?? "";
    const isRefused = reply.status === 401 || reply.status === 403;
    if (reply.ok && type.includes("json")) return { cluster: await reply.json() };
    if (type.includes("problem+json")) {
      const { detail } = await reply.json();
      return isRefused ? { refusal: detail } : { failure: `This node reports an error: ${detail}` };
    }
    if (isRefused || reply.ok || reply.type === "opaqueredirect") {
      return { failure: "A proxy in front of this node refuses the request. Reload the page to log in." };
    }
    return { failure: `This node does not answer: a proxy in front of it replies with status ${reply.status}.` };
  } catch {
    return { failure: "This node does not answer." };
  }
}

function untilNext() {
  return new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, document.hidden ? HIDDEN_POLL_MS : POLL_MS);
  });
}

async function poll() {
  for (;;) {
    const { cluster, refusal, failure } = await ask();
    if (!cluster) stream?.abort(); // it may hang on a dead connection, or have the old token
    if (refusal) {
      await askForToken(refusal);
      continue;
    }
    try {
      if (cluster) show(cluster);
      else showLost(failure);
    } catch (error) {
      console.error(error);
      showLost("The page cannot show the reply of this node. Reload it, in case the node has another version now.");
    }
    if (cluster && !stream) follow(cluster.asked);
    await untilNext();
  }
}

document.addEventListener("visibilitychange", () => wake());
document.addEventListener("freeze", () => setTitle("paused by the browser")); // a frozen tab would keep a healthy title
poll();
