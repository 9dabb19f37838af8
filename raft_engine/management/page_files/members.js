// Makes the rows of the table of members, with the graphs of their lag and the bars of their catch-ups.

const GRAPH_S = 120;
const SCALE_MIN = 100; // the least top of a graph, in entries, so that a lag of a few entries stays flat

const lags = new Map(); // node id -> its last lags, each with its time in seconds
const catchUps = new Map(); // node id -> the progress of its catch-up

function lagOf(id, status, leader) {
  if (!leader) return null;
  if (leader.node_id === id) return 0;
  const target = leader.replication?.[id];
  if (!target || target.state === "unreachable") return null;
  return target.matching || !status?.applied ? target.lag : Math.max(0, (leader.committed?.index ?? 0) - status.applied.index);
}

// The share of a phase that is done, and the share of the bar at which it ends, as in raftctl.
function phaseOf(id, status, leader, limits) {
  const target = leader?.replication?.[id];
  const bytes = (name, done, total, until) => ({ name, part: done / total, until, text: `${size(done)} of ${size(total)} ${name}` });
  if (status?.restoring?.size_bytes) return bytes("installed", status.restoring.restored_bytes, status.restoring.size_bytes, 0.9);
  if (target?.state === "snapshot" && target.snapshot_size_bytes) return bytes("sent", target.snapshot_sent_bytes, target.snapshot_size_bytes, 0.45);
  if (target?.state !== "replicate" || !(status?.recovering || (catchUps.has(id) && target.lag > limits.lag_max))) return null;
  const part = (status.applied?.index ?? 0) / (leader.committed?.index ?? 1);
  return { name: "applied", part, until: 1, text: `${indexOf(status.applied ?? { index: 0 })} of ${indexOf(leader.committed)} entries applied` };
}

// One bar for all phases of a catch-up. It never moves back. The time left is that of the present phase.
function progressOf(id, status, leader, limits) {
  const phase = phaseOf(id, status, leader, limits);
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

function curve(samples) {
  const space = "http://www.w3.org/2000/svg";
  const svg = document.createElementNS(space, "svg");
  const peak = Math.max(...samples.map(({ lag }) => lag ?? 0));
  const top = Math.max(SCALE_MIN, peak);
  svg.setAttribute("viewBox", `0 0 ${GRAPH_S} 20`);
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
  for (const { lag, at } of samples) {
    if (lag === null) draw();
    else points.push(`${(GRAPH_S + at - samples.at(-1).at).toFixed(1)},${(19 - (18 * lag) / top).toFixed(1)}`);
  }
  draw();
  return [svg, element("small", `peak in 2 min: ${peak.toLocaleString("en")}`)];
}

function headingOf(id, member, asked) {
  const name = [element("span", `${id}${member.voter ? "" : " (learner)"}`), element("small", addressOf(member.management))];
  const heading = element("th");
  heading.scope = "row";
  heading.append(...(id === String(asked) ? name : linked(member.management, ...name)));
  return heading;
}

function rowOf(cluster, id, leader) {
  const row = keyed(id, element("tr"));
  const member = cluster.members[id];
  const status = member.status;
  const lag = lagOf(Number(id), status, leader);
  const now = Date.now() / 1000;
  const samples = [...(lags.get(id) ?? []), { lag, at: now }].filter(({ at }) => now - at <= GRAPH_S);
  lags.set(id, samples);
  const behind = element("td", lag === null ? "unknown" : lag === 0 ? "no\u00a0lag" : count(lag, "entry", "entries"));
  if (isStalled(id, leader)) behind.append(element("small", `waiting for ${Math.round(leader.waiting_ms[id] / 1000)} s`));
  if (samples.some((sample) => sample.lag)) behind.append(...curve(samples));
  const [state, className] = stateOf(id, member, leader);
  const shown = element("td", state, state === "leader" ? "good leads" : className);
  shown.append(...progressOf(id, status, leader, cluster.limits));
  row.append(
    headingOf(id, member, cluster.asked),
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
