// Decides what the node that serves the page knows. A node that is blank, removed or cut off cannot tell whether
// the others have a quorum, so the page then shows that node's state, and no verdict on the cluster.

// The alarms that explain a node's condition. Their hints know more than the page, such as the node's paths.
const EXPLAINING_ALARMS = [
  "cannot_start", "engine_failed", "not_admitted", "not_added", "data_elsewhere",
  "state_damaged", "state_unreadable", "state_unverified", "state_differs",
];

const isAfter = (one, other) => ((one?.term ?? 0) - (other?.term ?? 0) || (one?.index ?? 0) - (other?.index ?? 0)) > 0;

// The statuses that have a later committed membership than this node, whose list of members is then outdated.
function betterInformed(cluster) {
  const own = cluster.view.membership;
  return statusesOf(cluster).filter(({ membership }) => membership.committed && isAfter(membership.log_id, own.log_id));
}

// The voters that do not answer this node, if they may be working without it. Otherwise the list is empty.
function outOfReach(cluster) {
  const silent = Object.keys(cluster.members).filter((id) => cluster.members[id].voter && !cluster.members[id].status);
  const leader = leaderOf(cluster);
  const isFollowed = (id) => statusesOf(cluster).some((status) => status.leader === Number(id) && status.term > (leader?.term ?? 0));
  const answersLeader = (id) => {
    const target = leader?.replication?.[id];
    return target?.state === "replicate" && (target.last_ack_ms_ago ?? Infinity) <= cluster.limits.quorum_silent_ms_max;
  };
  const mayWork = (id) => !isWorkedOn(cluster, id) && (isFollowed(id) || answersLeader(id));
  return silent.length >= cluster.quorum || silent.some(mayWork) ? silent : [];
}

// What is the matter with this node, or null. `steps` are shown unless one of the node's alarms has the fix.
// A node that `isOutside` takes no part in the cluster, so its list of members means nothing.
function conditionOf(cluster) {
  const { view: own, asked: id } = cluster;
  const doctor = [step("", "raftctl doctor")];
  const is = (label, text, more) => ({ label, text: `This node ${text}.`, className: "bad", steps: doctor, ...more });
  const toAdd = `raftctl member add ${quoted(`${id}=${own.advertised.raft},${own.advertised.management}`)} --voter`;
  const isDropped = id in cluster.members && betterInformed(cluster).some((status) => status.state === "leader" && !(id in status.membership.nodes));
  if (hasAlarm(own, "removed") || isDropped) {
    const steps = [step("stop the node"), step("to bring it back", toAdd)];
    return is("removed", "was removed from the cluster", { steps, isOutside: true });
  }
  if (hasAlarm(own, "cannot_start")) return is("damaged", "is damaged, and its engine cannot start");
  if (own.fatal) return is("failed", "has failed");
  if (own.excluded) return is("excluded", "is excluded from the cluster", { isOutside: true });
  if (own.state === "shutdown") {
    const isPlanned = own.recovering || isWorkedOn(cluster, id);
    return is("stopped", "has stopped its engine", isPlanned ? { className: "warn", steps: [] } : {});
  }
  if (own.recovering) return is("recovering", "was wiped, and has yet to catch up", { className: "warn", steps: [] });
  if (own.bootstrap_state !== "started") {
    const steps = [
      step("if its data is in another place, correct data_dir or the mount, and restart the node"),
      step("if it was a member, and its data is gone", `raftctl rejoin-node ${id}`),
      step("if it is to join a cluster", toAdd),
      step("if all nodes are new", "raftctl init"),
    ];
    return is("blank", "is blank: it has no data of a cluster", { steps, isOutside: true });
  }
  if (hasAlarm(own, "state_damaged")) return is("damaged", "has damaged data");
  if (own.out_of_service) return is("out of service", "serves no clients");
  return null;
}

// Why this node cannot judge the cluster, or null if it can.
function blindSpotOf(cluster, condition) {
  if (condition?.isOutside || !cluster.voters || betterInformed(cluster).length) {
    return { label: "catching up", text: "This node does not know the present members.", className: "warn", steps: [] };
  }
  const silent = outOfReach(cluster);
  if (!silent.length) return null;
  const label = `cannot reach ${statusesOf(cluster).length === 1 && silent.length > 1 ? "the others" : list(silent)}`;
  return {
    label,
    text: `This node ${label}.`,
    className: "bad",
    detail: silent.map((id) => `Node ${id}: ${cluster.members[id].error.detail}`).join("\n"),
    steps: [
      step("open the page of another node, to see whether the cluster works without this one"),
      step("if it does, repair the network or the certificates between the nodes"),
      step("if it does not, or no other page opens, find the cause and its fix with", "raftctl doctor"),
    ],
    knowsMembers: true,
  };
}

// The cards about this node, which come before all others.
function ownTroublesOf(cluster, condition, blindSpot) {
  const alarms = alarmsIn(cluster, cluster.view).filter(({ code }) => code !== "recovering" && code !== "removed"); // the condition says that
  const explains = ({ code }) => code === cluster.view.excluded || EXPLAINING_ALARMS.includes(code);
  const causes = alarms.filter(explains);
  const hasFix = causes.some((alarm) => alarm.hint_steps?.length);
  const troubleOf = (one) => (one?.steps.length ? [{ title: `Node ${cluster.asked}: ${one.label}`, detail: one.detail, hint_steps: one.steps }] : []);
  return [...causes, ...(hasFix ? [] : troubleOf(condition)), ...troubleOf(blindSpot), ...alarms.filter((alarm) => !explains(alarm))];
}
