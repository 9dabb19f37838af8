// Keeps the list of events. They come from the differences between polls, from raftctl's records of runs, and
// from the stream GET /v1/events. What a node has merely forgotten, or learnt late, is no event.

const EVENTS_MAX = 200;
const LEADERS_ALARMS = ["no_quorum", "node_reverted"]; // they also end if the node stops leading, while their cause lasts
const OUTCOMES = {
  done: "is done",
  incomplete: "has ended, but left something to check",
  undone: "was undone",
  needs_attention: "has stopped, and needs attention",
};

const notedRuns = new Set(); // the starts and the ends of runs that the list has
let before = null; // the cluster's id and its members' states, when this node last knew them
let lastNotice = null; // what the page last said about this node, or about the quorum
let lastTerm = 0;
let isStopped = false; // according to the stream. An engine that stops takes its alarms with it.

// Adds an event. The latest one comes first.
function note(text, at = new Date()) {
  const events = byId("events");
  const item = element("li");
  const time = element("time", timeOf(at));
  time.dateTime = at.toISOString();
  item.append(time, element("span", text));
  events.querySelector(".quiet")?.remove();
  events.insertBefore(item, [...events.children].find((other) => other.firstChild.dateTime <= time.dateTime) ?? null);
  while (events.children.length > EVENTS_MAX) events.lastChild.remove();
}

// Notes a change of the headline's news. `notice` is empty while the node takes part in a cluster with a quorum.
function noteNotice(notice) {
  if (lastNotice !== null && notice !== lastNotice) note(notice || "this node sees a leader with a quorum");
  lastNotice = notice;
}

// Call this only with a reply in which the node knows the present members.
function noteMembers(cluster, leader) {
  const states = new Map(Object.entries(cluster.members).map(([id, member]) => [id, stateOf(id, member, leader)[0]]));
  if (before?.clusterId === cluster.view.cluster_id) {
    for (const [id, state] of states) {
      if (!before.states.has(id)) note(`node ${id} was added`);
      else if (before.states.get(id) !== state) note(`node ${id}: ${state}`);
    }
    for (const id of before.states.keys()) if (!states.has(id)) note(`node ${id} was removed`);
  }
  before = { clusterId: cluster.view.cluster_id, states };
}

// A run has the times of its record, so it may be older than the page, or shorter than the pause between two polls.
function noteRuns(cluster) {
  const noteOnce = (text, time, key = time + text) => {
    const at = new Date(time);
    if (Number.isNaN(at.getTime()) || notedRuns.has(key)) return;
    notedRuns.add(key);
    note(text, at);
  };
  for (const { run, began_at: began, ended_at: ended, outcome } of cluster.runs ?? []) {
    noteOnce(`run ${run} began`, began, run); // a later command may replace the run's first record
    noteOnce(`run ${run} ${Object.hasOwn(OUTCOMES, outcome) ? OUTCOMES[outcome] : `has ended with the error ${outcome}`}`, ended);
  }
}

// The first term that a node learns may have begun long ago.
function termSentence({ term }) {
  const isNew = lastTerm > 0 && term > lastTerm;
  lastTerm = term;
  return isNew && `term ${term} began`;
}

function alarmSentence({ raised, code, node }, from) {
  if (!raised && (isStopped || LEADERS_ALARMS.includes(code))) return null;
  return `node ${node ?? from}: alarm ${code} ${raised ? "was raised" : "was cleared"}`;
}

const SENTENCES = {
  status: termSentence, // it begins a stream that cannot continue after the last event
  term: termSentence,
  snapshot: ({ upto }, node) => upto && `node ${node} has a snapshot up to ${indexOf(upto)}`,
  purge: ({ upto }, node) => upto && `node ${node} purged its log up to ${indexOf(upto)}`,
  revert: ({ node, armed }) => (armed ? `node ${node} may rejoin with less data, once` : `node ${node} may no longer rejoin with less data`),
  alarm: alarmSentence,
};

function noteStreamed(kind, data, node) {
  if (kind === "status" || kind === "leader") isStopped = JSON.parse(data).state === "shutdown";
  const text = SENTENCES[kind]?.(JSON.parse(data), node);
  if (text) note(text);
}
