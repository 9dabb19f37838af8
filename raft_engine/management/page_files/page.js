"use strict";
// Shows what GET /v1/cluster and GET /v1/events say. It sends nothing but GETs, and only to the
// node that it came from.
// Text from nodes enters the page through textContent only.

const POLL_MS = 1000;
const SAMPLES_MAX = 120;
const EVENTS_MAX = 200;
const SCALE_MIN = 100; // the least top of a graph, in entries, so that a lag of a few entries stays flat
const TOKEN = "raft-token";

const base = location.pathname.endsWith("/") ? location.pathname : location.pathname + "/";
const byId = (id) => document.getElementById(id);
const lags = new Map(); // node id -> its last lags
const catchUps = new Map(); // node id -> the progress of its catch-up
let limits = null; // the limits of health in the last reply, which raftctl applies too
let before = null; // the members' states in the last reply
let stream = null; // ends the stream of events
let wake = () => {};

function element(name, text, className) {
  const made = document.createElement(name);
  if (text !== undefined) made.textContent = text;
  if (className) made.className = className;
  return made;
}

const count = (number, one, many) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
const list = (ids) => (ids.length === 1 ? `node ${ids[0]}` : `nodes ${ids.slice(0, -1).join(", ")} and ${ids.at(-1)}`);
const timeNow = () => new Date().toISOString().slice(11, 19); // UTC, as in the logs of the nodes
const addressOf = (member) => member.management.replace(/^https?:\/\//i, "").replace(/\/+$/, "");
const tolerates = (spare) => `tolerates ${spare ? count(spare, "failure", "failures") : "no failure"}`;
const step = (text, command = "") => ({ text, command: command ? [command] : [] });
const indexOf = (logId) => (logId ? logId.index.toLocaleString("en") : "–");

function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const unit = Math.min(units.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const number = bytes / 2 ** (10 * unit);
  return `${number < 10 && unit ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
}

async function get(path, options = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const headers = { ...options.headers, ...(token ? { Authorization: `Bearer ${token}` } : {}) };
  return fetch(base + path, { cache: "no-store", credentials: "same-origin", redirect: "manual", ...options, headers });
}

// --- what the reply means --------------------------------------------------------------------

function leaderOf(cluster) {
  const leaders = Object.values(cluster.members).map((member) => member.status).filter((status) => status?.state === "leader");
  return leaders.sort((one, other) => other.term - one.term)[0] ?? null;
}

function lagOf(id, status, leader) {
  if (!leader) return null;
  if (leader.node_id === id) return 0;
  const target = leader.replication?.[id];
  if (!target || target.state === "unreachable") return null;
  return target.matching || !status?.applied ? target.lag : Math.max(0, (leader.committed?.index ?? 0) - status.applied.index);
}

const isStalled = (id, leader) => leader?.stalled_members?.includes(Number(id));

function stateOf(id, member, leader) {
  const { status } = member;
  if (!status) return ["does not answer", "bad"];
  if (status.fatal) return ["failed", "bad"];
  if (status.state === "shutdown") return ["engine stopped", "bad"];
  if (member.excluded) return ["excluded", "bad"];
  if (status.recovering) return ["recovering", "warn"];
  if (status.bootstrap_state === "blank") return ["blank", member.voter ? "bad" : "warn"];
  const target = leader?.replication?.[id]?.state;
  if (target === "unreachable") return ["unreachable from the leader", "bad"];
  if (target === "reverted") return ["lost data, excluded", "bad"];
  if (target === "snapshot") return ["receiving a snapshot", "warn"];
  if (isStalled(id, leader)) return ["stalled", "bad"];
  if (status.alarms.some((alarm) => alarm.code === "state_damaged")) return [`${status.state}, damaged`, "warn"];
  if (status.alarms.some((alarm) => alarm.code === "state_unreadable")) return [`${status.state}, read errors`, "warn"];
  if (status.out_of_service) return [`${status.state}, not verified`, "warn"];
  if (status.runtime_config?.enable_elect === false) return [`${status.state}, drained`, "warn"];
  return [status.state, status.state === "candidate" ? "warn" : "good"];
}

// The share of a phase that is done, and the share of the bar at which it ends, as in raftctl.
function phaseOf(id, status, leader) {
  const target = leader?.replication?.[id];
  const bytes = (name, done, total, until) => ({ name, part: done / total, until, text: `${size(done)} of ${size(total)} ${name}` });
  if (status?.restoring?.size_bytes) return bytes("installed", status.restoring.restored_bytes, status.restoring.size_bytes, 0.9);
  if (target?.state === "snapshot" && target.snapshot_size_bytes) return bytes("sent", target.snapshot_sent_bytes, target.snapshot_size_bytes, 0.45);
  if (target?.state !== "replicate" || !(status?.recovering || (catchUps.has(id) && target.lag > limits.lag_max))) return null;
  const part = (status.applied?.index ?? 0) / (leader.committed?.index ?? 1);
  return { name: "applied", part, until: 1, text: `${indexOf(status.applied ?? { index: 0 })} of ${indexOf(leader.committed)} entries applied` };
}

// One bar for all phases of a catch-up. It never moves back. The time left is that of the present phase.
function progressOf(id, status, leader) {
  const phase = phaseOf(id, status, leader);
  if (!phase) {
    if (!status?.recovering && leader?.replication?.[id]?.state !== "snapshot") catchUps.delete(id);
    return [];
  }
  const last = catchUps.get(id) ?? { share: phase.name === "installed" ? 0.45 : 0 };
  const start = last.name === phase.name ? last.start : last.share;
  const share = Math.max(last.share, start + (phase.until - start) * Math.min(1, phase.part));
  const seen = [...(last.name === phase.name ? last.seen : []), [Date.now(), phase.part]].slice(-10);
  catchUps.set(id, { name: phase.name, start, share, seen });
  const seconds = Math.ceil(((1 - phase.part) * (Date.now() - seen[0][0])) / 1000 / (phase.part - seen[0][1]));
  const left = Number.isFinite(seconds) && seconds > 0 ? `, ${seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`} left` : "";
  const bar = element("progress");
  bar.value = share;
  return [bar, element("small", `${Math.floor(100 * share)} %: ${phase.text}${left}`)];
}

// The runbook that is at work or has stopped, according to the node that has applied most.
function runOf(cluster) {
  const informed = Object.values(cluster.members).map((member) => member.status).filter((status) => status && "run" in status);
  return informed.sort((one, other) => (other.applied?.index ?? 0) - (one.applied?.index ?? 0))[0]?.run ?? null;
}

const isWorkedOn = (cluster, id) => runOf(cluster)?.nodes.includes(Number(id)) ?? false;

// How a node on another machine takes the place of a member. A service must first be installed there.
function toReplace(cluster, id) {
  const areServices = Object.values(cluster.members).some(({ status }) => status?.deployment?.is_service);
  if (!areServices) return [step("if its machine is gone", `raftctl replace-node ${id} --with URL`)];
  return [
    step("if its machine is gone", `raftctl cluster new ${cluster.cluster} HOST`),
    step("then", "raftctl cluster apply --package DIR"),
    step("then", `raftctl replace-node ${id} --with HOST`),
  ];
}

// What no alarm reports: a node that is missing, and a cluster without a leader.
function troublesOf(cluster, leader) {
  const found = leader || !cluster.voters ? [] : [{ title: "No leader", detail: "Writes are not possible.", hint_steps: [step("", "raftctl doctor")] }];
  const run = runOf(cluster);
  if (run && !run.running) found.push({ title: "A runbook is unfinished", detail: run.text, hint_steps: [step("", run.command)] });
  const aside = cluster.members[cluster.asked]?.status?.set_aside;
  if (aside) found.push({ title: "Attributes are set aside", detail: aside.detail, hint_steps: [step(aside.hint)] });
  for (const [id, member] of Object.entries(cluster.members)) {
    if (isWorkedOn(cluster, id)) continue;
    const [state, className] = stateOf(id, member, leader);
    const title = `Node ${id} (${addressOf(member)}): ${state}`;
    if (!member.status) {
      const ifLost = cluster.has_quorum
        ? [step("if its data is gone, start it with an empty directory, then", `raftctl rejoin-node ${id}`), ...toReplace(cluster, id)]
        : [step("if a majority has lost its data for good, stop the survivors and follow", "raftctl recover plan --help")];
      found.push({ title, detail: member.error.detail, hint_steps: [step("start its process, restart it if it hangs, or check the network"), ...ifLost] });
    } else if (className === "bad" && !member.status.fatal && !member.status.alarms.length) {
      found.push({ title, detail: "", hint_steps: [step("", "raftctl doctor")] });
    }
  }
  return found;
}

function alarmsOf(cluster) {
  const found = [];
  for (const [id, { status }] of Object.entries(cluster.members)) {
    if (!status) continue;
    if (status.fatal) found.push({ from: id, code: status.fatal_code ?? "fatal", detail: status.fatal });
    const isPlanned = (alarm) => limits.step_alarms.includes(alarm.code) && isWorkedOn(cluster, alarm.node ?? id);
    for (const alarm of status.alarms) if (!isPlanned(alarm)) found.push({ from: id, ...alarm });
  }
  return found;
}

// The checks of raftctl health, by the same names. A test compares their verdicts with those of raftctl.
function checksOf(cluster, leader) {
  const where = (holds) => Object.keys(cluster.members).filter((id) => holds(cluster.members[id], leader?.replication?.[id], id));
  const named = (...groups) => groups.filter(([ids]) => ids.length).map(([ids, words]) => `${list(ids)} ${words}`).join(", ");
  const check = (name, problem, otherwise) => [name, problem ? "degraded" : "ok", problem || otherwise];
  const absent = where((member, _, id) => stateOf(id, member, leader)[1] === "bad" || (isStalled(id, leader) && !member.status?.recovering));
  const recovering = where(({ status }) => status?.recovering);
  const dissent = where(({ status, voter }) => voter && status && status.state !== "shutdown" && (status.leader !== leader?.node_id || status.term !== leader.term));
  const notUp = named([absent, "unavailable"], [recovering.filter((id) => !absent.includes(id)), "recovering"]);
  const stalled = where((member, target, id) => isStalled(id, leader) || (target && (!member.status || target.state !== "replicate")));
  const slow = where((_, target, id) => target?.lag > limits.lag_max && !stalled.includes(id));
  const blank = where(({ status }) => status && status.bootstrap_state !== "started");
  const armed = where((_, target) => target?.revert_armed);
  const alarms = alarmsOf(cluster).filter((alarm) => !limits.accepted_alarms.includes(alarm.code));
  const hasQuorum = cluster.has_quorum && !isStalled(leader?.node_id, leader) && (leader?.last_quorum_acked_ms_ago ?? 0) <= limits.quorum_silent_ms_max;
  const spare = cluster.failure_tolerance;
  const outlook = spare || hasQuorum ? (leader ? tolerates(spare) : "writes need a leader") : "too few for writes";
  const leads = leader && `node ${leader.node_id} leads term ${leader.term}`;
  return [
    leader ? check("leader", dissent.length && `${leads}; ${named([dissent, "not following"])}`, leads) : ["leader", "no quorum", "no node leads"],
    ["quorum", hasQuorum ? "ok" : "no quorum", `${cluster.reachable} of ${cluster.voters} voters up, ${cluster.quorum} needed`],
    ["members", notUp ? "degraded" : "ok", `${notUp || "all up"}; ${outlook}`],
    check("replication", leader ? named([stalled, "not storing entries"], [slow, `over ${count(limits.lag_max, "entry", "entries")} behind`]) : "unknown: no node leads", "no node is far behind"),
    check("recovery", named([recovering, "recovering"], [blank, "blank"], [armed, "allowed to rejoin with less data"]), "no node is recovering"),
    check("alarms", alarms.length && count(alarms.length, "alarm", "alarms"), "none"),
    ...(leader?.reserve?.refuses_writes ? [check("space", "too few voters have disk space, so writes that add data are refused")] : []),
  ];
}

// --- drawing ---------------------------------------------------------------------------------

function curve(samples) {
  const space = "http://www.w3.org/2000/svg";
  const svg = document.createElementNS(space, "svg");
  const peak = Math.max(...samples.map((lag) => lag ?? 0));
  const top = Math.max(SCALE_MIN, peak);
  svg.setAttribute("viewBox", `0 0 ${SAMPLES_MAX - 1} 20`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("role", "img");
  svg.setAttribute("aria-label", "lag in the last two minutes");
  let points = [];
  const draw = () => {
    const line = document.createElementNS(space, "polyline");
    line.setAttribute("points", points.join(" "));
    if (points.length > 1) svg.append(line);
    points = [];
  };
  samples.forEach((lag, place) => {
    if (lag === null) draw();
    else points.push(`${SAMPLES_MAX - samples.length + place},${(19 - (18 * lag) / top).toFixed(1)}`);
  });
  draw();
  return [svg, element("small", `peak in 2 min: ${peak.toLocaleString("en")}`)];
}

function linkTo(id, member, asked) {
  const text = `${id}${member.voter ? "" : " (learner)"}`;
  const heading = element("th");
  heading.scope = "row";
  if (id === String(asked) || !/^https?:\/\//i.test(member.management)) {
    heading.textContent = text;
  } else {
    const link = element("a", text);
    link.href = member.management.replace(/\/*$/, "/");
    link.rel = "noreferrer";
    heading.append(link);
  }
  heading.append(element("small", addressOf(member)));
  return heading;
}

function rowOf(id, member, leader, asked) {
  const row = element("tr");
  const status = member.status;
  const lag = lagOf(Number(id), status, leader);
  const samples = [...(lags.get(id) ?? []), lag].slice(-SAMPLES_MAX);
  lags.set(id, samples);
  const behind = element("td", lag === null ? "unknown" : lag === 0 ? "no\u00a0lag" : count(lag, "entry", "entries"));
  if (isStalled(id, leader)) behind.append(element("small", `waiting for ${Math.round(leader.waiting_ms[id] / 1000)} s`));
  if (samples.some((sample) => sample)) behind.append(...curve(samples));
  const [state, className] = stateOf(id, member, leader);
  const shown = element("td", state, state === "leader" ? "good leads" : className);
  shown.append(...progressOf(id, status, leader));
  row.append(
    linkTo(id, member, asked),
    shown,
    element("td", status?.term ?? "–"),
    element("td", indexOf(status?.applied)),
    behind,
    element("td", status?.building_snapshot ? "in progress" : indexOf(status?.snapshot)),
    element("td", status ? size(status.free_bytes) : "–"),
    element("td", status?.version ?? "–"),
  );
  const labels = [...document.querySelectorAll("#members thead th")].map((heading) => heading.textContent);
  [...row.cells].forEach((cell, place) => {
    cell.dataset.label = labels[place];
    cell.classList.toggle("none", cell.textContent === "–");
  });
  return row;
}

const quoted = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

function alarmItem({ title, from, node, code, detail, hint_steps: steps = [] }) {
  const item = element("li");
  const about = node && String(node) !== from ? `Node ${node}: ${code} (reported by node ${from})` : `Node ${from}: ${code}`;
  item.append(element("strong", title ?? about), element("div", detail));
  if (steps.length) item.append(element("div", "What to do:", "quiet"));
  for (const { text, command } of steps) {
    const line = element("div", text && command.length ? `${text}: ` : text, "step");
    if (command.length) line.append(element("code", command.length === 1 ? command[0] : command.map(quoted).join(" ")));
    item.append(line);
  }
  return item;
}

// The result of a node's last scrub, as the end of a sentence about that node.
function scrubOf({ scrub }) {
  if (!scrub) return "";
  const groups = [[scrub.equal, "equal to"], [scrub.differing, "different from"], [scrub.not_comparable, "not comparable with"]];
  const found = groups.filter(([ids]) => ids.length).map(([ids, words]) => `${words} ${list(ids)}`);
  return `. At ${scrub.finished_at.slice(11, 19)} its data was ${found.join(", and ") || "read without an error"}.`;
}

function show(cluster) {
  limits = cluster.limits;
  const leader = leaderOf(cluster);
  const checks = checksOf(cluster, leader);
  const worst = checks.some(([, state]) => state === "no quorum") ? "NO QUORUM" : checks.some(([, state]) => state !== "ok") ? "degraded" : "ok";
  const writes = worst === "NO QUORUM" ? "writes are not possible" : leader?.reserve?.refuses_writes ? "the store is full" : tolerates(cluster.failure_tolerance);
  document.title = `${worst === "ok" ? "" : `${worst}: `}${cluster.cluster}`;
  byId("title").textContent = `Cluster ${cluster.cluster}`;
  byId("summary").textContent = cluster.voters
    ? `${worst}: ${leader ? `node ${leader.node_id} leads` : "no leader"}; ${cluster.reachable} of ${cluster.voters} voters up; ${writes}`
    : "This node belongs to no cluster yet.";
  byId("summary").className = { ok: "good", degraded: "warn" }[worst] ?? "bad";
  const run = runOf(cluster);
  byId("run").hidden = !run?.running;
  byId("run").textContent = run ? `${run.text}; nothing to do unless that command was killed` : "";
  byId("source").textContent = `As seen by node ${cluster.asked} at ${timeNow()} UTC${scrubOf(cluster.view ?? {})}`;
  byId("members").tBodies[0].replaceChildren(
    ...Object.entries(cluster.members).map(([id, member]) => rowOf(id, member, leader, cluster.asked)),
  );
  byId("checks").tBodies[0].replaceChildren(
    ...checks.map(([name, state, measured]) => {
      const row = element("tr");
      const heading = element("th", name);
      heading.scope = "row";
      row.append(heading, element("td", state, { ok: "good", degraded: "warn" }[state] ?? "bad"), element("td", measured));
      return row;
    }),
  );
  const alarms = [...troublesOf(cluster, leader), ...alarmsOf(cluster)];
  byId("alarm-section").hidden = !alarms.length;
  byId("alarms").replaceChildren(...alarms.map(alarmItem));
  noteChanges(cluster, leader);
}

// --- events ----------------------------------------------------------------------------------

function note(text) {
  const events = byId("events");
  if (events.querySelector(".quiet")) events.replaceChildren();
  const item = element("li");
  item.append(element("time", timeNow()), element("span", text));
  events.prepend(item);
  while (events.children.length > EVENTS_MAX) events.lastChild.remove();
}

function noteChanges(cluster, leader) {
  const now = new Map(Object.entries(cluster.members).map(([id, member]) => [id, stateOf(id, member, leader)[0]]));
  if (before) {
    for (const [id, state] of now) {
      if (!before.has(id)) note(`node ${id} was added`);
      else if (before.get(id) !== state) note(`node ${id}: ${state}`);
    }
    for (const id of before.keys()) if (!now.has(id)) note(`node ${id} was removed`);
  }
  before = now;
}

const SENTENCES = {
  term: ({ term }) => `term ${term} began`,
  snapshot: ({ upto }, node) => upto && `node ${node} has a snapshot up to ${indexOf(upto)}`,
  purge: ({ upto }, node) => upto && `node ${node} purged its log up to ${indexOf(upto)}`,
  revert: ({ node, armed }) => (armed ? `node ${node} may rejoin with less data, once` : `node ${node} may no longer rejoin with less data`),
  alarm: ({ raised, code }, node) => `node ${node}: alarm ${code} ${raised ? "was raised" : "was cleared"}`,
};

async function follow(node) {
  let last = null;
  for (;;) {
    stream = new AbortController();
    try {
      const reply = await get("v1/events", { signal: stream.signal, headers: last ? { "Last-Event-ID": last } : {} });
      if (!reply.ok) return;
      const reader = reply.body.pipeThrough(new TextDecoderStream()).getReader();
      let waiting = "";
      for (;;) {
        const { value, done } = await reader.read();
        if (done) break;
        const blocks = (waiting + value).split("\n\n");
        waiting = blocks.pop();
        for (const block of blocks) {
          const fields = Object.fromEntries(block.split("\n").map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 2)]));
          last = fields.id ?? last;
          const text = SENTENCES[fields.event]?.(JSON.parse(fields.data), node);
          if (text) note(text);
          if (fields.event) wake();
        }
      }
    } catch {
      // The node ended, or the tab went to sleep: connect again below.
    }
    await pause(2 * POLL_MS);
  }
}

// --- asking ----------------------------------------------------------------------------------

function pause(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

function untilNext() {
  return new Promise((resolve) => {
    wake = resolve;
    setTimeout(resolve, POLL_MS);
  });
}

async function askForToken(problem) {
  const hadToken = sessionStorage.getItem(TOKEN) !== null;
  sessionStorage.removeItem(TOKEN);
  byId("main").hidden = true;
  byId("login").hidden = false;
  byId("summary").textContent = "";
  byId("refused").textContent = hadToken ? problem : "";
  byId("token").focus();
  await new Promise((resolve) => byId("login").addEventListener("submit", (event) => (event.preventDefault(), resolve()), { once: true }));
  sessionStorage.setItem(TOKEN, byId("token").value.trim());
  byId("token").value = "";
  byId("login").hidden = true;
}

async function explained(reply) {
  const problem = await reply.json().catch(() => ({}));
  return problem.detail ?? `The node replied with status ${reply.status}.`;
}

async function run() {
  let following = false;
  let answeredAt = null;
  for (;;) {
    try {
      const reply = await get("v1/cluster", { signal: AbortSignal.timeout(5000) });
      const isRefused = reply.status === 401 || reply.status === 403;
      if (reply.type === "opaqueredirect" || (isRefused && !reply.headers.get("content-type")?.includes("problem+json"))) {
        throw new Error("A proxy in front of this node refuses the request. Reload the page to log in.");
      }
      if (isRefused) {
        await askForToken(await explained(reply));
        continue;
      }
      if (!reply.ok) throw new Error(await explained(reply));
      const cluster = await reply.json();
      show(cluster);
      byId("main").hidden = false;
      document.body.classList.remove("stale");
      answeredAt = `${timeNow()} UTC`;
      if (!following) follow(cluster.asked);
      following = true;
    } catch (error) {
      document.body.classList.add("stale");
      byId("summary").className = "bad";
      byId("summary").textContent = error instanceof TypeError || error.name === "TimeoutError"
        ? `This node does not answer${answeredAt ? `. The data below is from ${answeredAt}. The links in the table lead to the other nodes.` : "."}`
        : error.message;
    }
    await untilNext();
    while (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

run();
