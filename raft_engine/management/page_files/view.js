// Shows a reply of GET /v1/cluster, or the lack of one.

const OTHERS = `raft-others ${location.pathname}`; // behind a proxy, several nodes may share one origin

let shown = null; // the cluster's name, the node's id and the time of the last reply

function setTitle(label) {
  const title = [label, shown?.cluster ?? "Raft cluster"].filter(Boolean).join(": ");
  if (document.title !== title) document.title = title;
}

function cardOf({ title, from, node, code, detail, hint_steps: steps = [] }, limits) {
  const about = node && String(node) !== from ? `Node ${node}: ${code} (reported by node ${from})` : `Node ${from}: ${code}`;
  const isMild = code === "recovering" || limits.accepted_alarms.includes(code);
  const card = keyed(title ?? about, element("li", undefined, isMild ? "mild" : ""));
  card.append(element("strong", title ?? about), element("div", detail, "detail"));
  if (steps.length) card.append(element("div", "What to do:", "quiet"));
  for (const { text, command } of steps) {
    const line = element("div", text && command.length ? `${text}: ` : text, "step");
    if (command.length) line.append(element("code", command.length === 1 ? command[0] : command.map(quoted).join(" ")));
    card.append(line);
  }
  return card;
}

function checkRowOf([name, state, measured]) {
  const row = keyed(name, element("tr"));
  const heading = element("th", name);
  heading.scope = "row";
  row.append(heading, element("td", state, { ok: "good", degraded: "warn" }[state] ?? "bad"), element("td", measured));
  return row;
}

// The result of a node's last scrub, as the end of a sentence about that node.
function scrubOf({ scrub }) {
  if (!scrub) return "";
  const groups = [[scrub.equal, "equal to"], [scrub.differing, "different from"], [scrub.not_comparable, "not comparable with"]];
  const found = groups.filter(([ids]) => ids.length).map(([ids, words]) => `${words} ${list(ids)}`);
  return `. At ${timeOf(new Date(scrub.finished_at))} its data was ${found.join(", and ") || "read without an error"}.`;
}

// Keeps the addresses of the other nodes for as long as the tab is open, because a node may lose them with its data.
function rememberOthers(cluster) {
  const members = Object.entries(cluster.members).map(([id, member]) => [id, member.management]);
  if (!members.length && sessionStorage.getItem(OTHERS)) return;
  const others = (members.length ? members : Object.entries(cluster.first_members ?? {})).filter(([id, url]) => url && id !== String(cluster.asked));
  if (others.length) sessionStorage.setItem(OTHERS, JSON.stringify(others));
}

function showOthers(isNeeded) {
  const others = JSON.parse(sessionStorage.getItem(OTHERS)) ?? [];
  const items = others.map(([id, url]) => {
    const item = keyed(id, element("li"));
    item.append(...linked(url, `Node ${id} (${addressOf(url)})`));
    return item;
  });
  byId("others").hidden = !isNeeded;
  byId("no-others").hidden = items.length > 0;
  update(byId("other-links"), items);
}

// The cards that need a view of the cluster. What the leader finds wrong with this node comes first, unless the node's
// own `condition` explains it. A node that a run rebuilds is meant to be recovering.
function otherTroublesOf(cluster, leader, condition) {
  const isOwn = ({ from }) => from === String(cluster.asked);
  const isExpected = ({ code, from }) => code === "recovering" && isWorkedOn(cluster, from);
  const troubles = troublesOf(cluster, leader);
  const ofOthers = [...troubles, ...alarmsOf(cluster)].filter((one) => !isOwn(one) && !isExpected(one));
  return [...(condition ? [] : troubles.filter(isOwn)), ...ofOthers];
}

function show(cluster) {
  shown = { cluster: cluster.cluster, node: cluster.asked, at: new Date() };
  const condition = conditionOf(cluster);
  const blindSpot = blindSpotOf(cluster, condition);
  const own = condition ?? blindSpot;
  const leader = blindSpot ? null : leaderOf(cluster);
  const checks = blindSpot ? [] : checksOf(cluster, leader);
  const unknown = blindSpot?.knowsMembers && cluster.has_quorum ? "how many voters are up" : "whether the cluster has a quorum";
  const verdict = blindSpot ? { text: `It cannot tell ${unknown}.`, className: "unknown" } : verdictOf(cluster, leader, checks);
  const run = blindSpot ? null : runOf(cluster);

  setTitle([own && `node ${cluster.asked} ${own.label}`, verdict.label].filter(Boolean).join(", "));
  say("title", `Cluster ${cluster.cluster}`);
  say("own", own?.text, own?.className);
  say("summary", verdict.text, verdict.className);
  say("run", run?.running && `${run.text}; nothing to do unless that command was killed`);
  say("source", `As seen by node ${cluster.asked} at ${timeOf(shown.at)} UTC${scrubOf(cluster.view)}`);
  rememberOthers(cluster);
  showOthers(own !== null);

  const others = blindSpot ? [] : otherTroublesOf(cluster, leader, condition);
  const troubles = [...ownTroublesOf(cluster, condition, blindSpot), ...others];
  const ids = !blindSpot || blindSpot.knowsMembers ? Object.keys(cluster.members) : [];
  fill("alarm-section", byId("alarms"), troubles.map((one) => cardOf(one, cluster.limits)));
  fill("member-section", byId("members").tBodies[0], ids.map((id) => rowOf(cluster, id, leader)));
  fill("health", byId("checks").tBodies[0], checks.map(checkRowOf));
  byId("main").hidden = false;
  document.body.classList.remove("outdated");

  noteRuns(cluster);
  if (!blindSpot) noteMembers(cluster, leader);
  if (blindSpot) noteNotice(own.text.replace("This", "this").slice(0, -1));
  else if (!leader) noteNotice("no node leads");
  else noteNotice(verdict.label === "NO QUORUM" ? "the leader has no quorum" : "");
}

function fill(sectionId, parent, items) {
  byId(sectionId).hidden = !items.length;
  update(parent, items);
}

// Says why there is no reply, and marks all that the page still shows as outdated.
function showLost(why) {
  setTitle(shown ? `no data from node ${shown.node}` : "no data");
  say("own", why, "bad");
  say("summary", shown && `The data below is from ${timeOf(shown.at)} UTC, and may be outdated.`, "unknown");
  say("run", "");
  showOthers(true);
  document.body.classList.add("outdated");
  if (shown) noteNotice("the page gets no data from this node");
}

// Shows the form for a token in place of all data. `refusal` says what was wrong with the last token, if there was one.
function showLogin(refusal) {
  setTitle("token needed");
  for (const id of ["own", "summary", "run", "source"]) say(id, "");
  say("refused", refusal && `The token was refused: ${refusal}.`);
  showOthers(false);
  byId("main").hidden = true;
  byId("login").hidden = false;
  byId("token").setAttribute("aria-invalid", Boolean(refusal));
  byId("token").focus();
}
