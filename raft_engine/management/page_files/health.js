// Judges the members and the cluster from a reply of GET /v1/cluster. `own_node.js` decides whether the reply
// says enough for a verdict on the cluster.

const statusesOf = (cluster) => Object.values(cluster.members).map((member) => member.status).filter(Boolean);
const hasAlarm = (status, code) => status.alarms.some((alarm) => alarm.code === code);
const isStalled = (id, leader) => leader?.stalled_members?.includes(Number(id));

function leaderOf(cluster) {
  const leaders = statusesOf(cluster).filter((status) => status.state === "leader");
  return leaders.sort((one, other) => other.term - one.term)[0] ?? null;
}

// A member's state in words, and the class that colours it.
function stateOf(id, member, leader) {
  const { status } = member;
  const target = leader?.replication?.[id]?.state;
  if (!status && !member.error.refused) return ["does not answer", "bad"];
  if (!status) return [target === "reverted" ? "lost data, excluded" : "refuses this node", "bad"];
  if (hasAlarm(status, "removed")) return ["removed", "bad"];
  if (hasAlarm(status, "cannot_start")) return ["damaged, engine stopped", "bad"];
  if (status.fatal) return ["failed", "bad"];
  if (status.state === "shutdown") return ["engine stopped", "bad"];
  if (member.excluded) return ["excluded", "bad"];
  if (status.recovering) return ["recovering", "warn"];
  if (status.bootstrap_state === "blank") return ["blank", member.voter ? "bad" : "warn"];
  if (target === "unreachable") return ["unreachable from the leader", "bad"];
  if (target === "reverted") return ["lost data, excluded", "bad"];
  if (target === "snapshot") return ["receiving a snapshot", "warn"];
  if (isStalled(id, leader)) return ["stalled", "bad"];
  if (hasAlarm(status, "state_damaged")) return [`${status.state}, damaged`, "warn"];
  if (hasAlarm(status, "state_unreadable")) return [`${status.state}, read errors`, "warn"];
  if (status.out_of_service) return [`${status.state}, not verified`, "warn"];
  if (hasAlarm(status, "no_quorum")) return [`${status.state}, without a quorum`, "warn"];
  if (status.runtime_config?.enable_elect === false) return [`${status.state}, drained`, "warn"];
  return [status.state, status.state === "candidate" ? "warn" : "good"];
}

// The runbook that is at work or has stopped, according to the node that has applied most.
// A stopped engine cannot read the record of the run.
function runOf(cluster) {
  const informed = statusesOf(cluster).filter((status) => "run" in status && status.state !== "shutdown");
  return informed.sort((one, other) => (other.applied?.index ?? 0) - (one.applied?.index ?? 0))[0]?.run ?? null;
}

const isWorkedOn = (cluster, id) => runOf(cluster)?.nodes.includes(Number(id)) ?? false;

// How a node on another machine takes the place of a member. A service must first be installed there.
function toReplace(cluster, id) {
  const areServices = statusesOf(cluster).some((status) => status.deployment?.is_service);
  if (!areServices) return [step("if its machine is gone", `raftctl replace-node ${id} --with URL`)];
  return [
    step("if its machine is gone", `raftctl cluster new ${cluster.cluster} HOST`),
    step("then", "raftctl cluster apply --package DIR"),
    step("then", `raftctl replace-node ${id} --with HOST`),
  ];
}

// What to do about a member whose status is missing.
function toReach(cluster, id, { error }) {
  const rejoin = `raftctl rejoin-node ${id}`;
  if (error.refused) return [step("its process runs, so open its page, or find the cause with", "raftctl doctor")];
  const ifLost = cluster.has_quorum
    ? [step("if its data is gone, start it with an empty directory, then", rejoin), ...toReplace(cluster, id)]
    : [step("if a majority has lost its data for good, stop the survivors and follow", "raftctl recover plan --help")];
  return [step("start its process, restart it if it hangs, or check the network"), ...ifLost];
}

// What no alarm reports: a node that is missing, and a cluster without a leader.
function troublesOf(cluster, leader) {
  const doctor = [step("", "raftctl doctor")];
  const found = leader ? [] : [{ title: "No leader", detail: "Writes are not possible.", hint_steps: doctor }];
  const run = runOf(cluster);
  if (run && !run.running) found.push({ title: "A runbook is unfinished", detail: run.text, hint_steps: [step("", run.command)] });
  const aside = cluster.view.set_aside;
  if (aside) found.push({ title: "A deploy is unfinished", detail: aside.detail, hint_steps: [step(aside.hint)] });
  for (const [id, member] of Object.entries(cluster.members)) {
    if (isWorkedOn(cluster, id)) continue;
    const [state, className] = stateOf(id, member, leader);
    const title = `Node ${id} (${addressOf(member.management)}): ${state}`;
    if (member.status) {
      const isExplained = member.status.fatal || member.status.alarms.length;
      if (className === "bad" && !isExplained) found.push({ from: id, title, detail: "", hint_steps: doctor });
    } else if (!member.error.refused || leader?.replication?.[id]?.state !== "reverted") { // the leader's alarm has that fix
      found.push({ from: id, title, detail: member.error.detail, hint_steps: toReach(cluster, id, member) });
    }
  }
  return found;
}

// The failure and the alarms that one node reports, without those that the steps of a run cause.
function alarmsIn(cluster, status) {
  const from = String(status.node_id);
  const isPlanned = (alarm) => cluster.limits.step_alarms.includes(alarm.code) && isWorkedOn(cluster, alarm.node ?? from);
  const failures = status.fatal && !status.alarms.some(({ detail }) => detail === status.fatal) ? [{ code: status.fatal_code ?? "fatal", detail: status.fatal }] : [];
  return [...failures, ...status.alarms.filter((alarm) => !isPlanned(alarm))].map((alarm) => ({ from, ...alarm }));
}

const alarmsOf = (cluster) => statusesOf(cluster).flatMap((status) => alarmsIn(cluster, status));

// The checks of raftctl health, by the same names. A test compares their verdicts with those of raftctl.
function checksOf(cluster, leader) {
  const { limits } = cluster;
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

// The worst result of the checks, and the sentence that sums them up.
function verdictOf(cluster, leader, checks) {
  const any = (wanted) => checks.some(([, state]) => state === wanted);
  const facts = `${leader ? `node ${leader.node_id} leads` : "no leader"}; ${cluster.reachable} of ${cluster.voters} voters up`;
  if (any("no quorum")) return { label: "NO QUORUM", className: "bad", text: `NO QUORUM: ${facts}; writes are not possible` };
  const writes = leader.reserve?.refuses_writes ? "the store is full" : tolerates(cluster.failure_tolerance);
  if (any("degraded")) return { label: "degraded", className: "warn", text: `degraded: ${facts}; ${writes}` };
  return { label: "", className: "good", text: `ok: ${facts}; ${writes}` };
}
