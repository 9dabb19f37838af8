"""An operator who does what `raftctl doctor` and `raft-engine inspect` print, and nothing else."""

from __future__ import annotations

import json
import re
import secrets
import shlex
from pathlib import Path

from tests.campaigns.damage.nodes import NAME, NO_CHECKSUMS, Cluster, Node, until
from tests.storage.later_versions import later_identity, rewrite

ROUNDS_MAX = 6
"""Of asking `doctor` and following a fix."""
WAITS_MAX = 60
"""Of findings and refusals that pass by themselves, as after an election."""
_PASSING = re.compile(r"one-leader|config-settled|no-lock|last contact|no leader|is not up|does not answer|unreachable")
_ALTERNATIVE = re.compile(r"[;\n] *(?:or|if|otherwise|without)\b")
_STEP = re.compile(
    r"(?P<inspect>raft-engine inspect)"
    r"|(?P<stopped>raft-engine serve --stopped)"
    r"|raftctl (?P<raftctl>[^,;\n]+)"
    r"|(?:mv|move) (?P<moved>/\S+|(?:its|this|the|that) (?:data )?directory)"
    r"|(?P<start>(?:re)?start (?:it|its process|the node)\b)"
)


class NoRepairError(AssertionError):
    """The advice has not led to a healthy cluster."""


def repair(cluster: Cluster) -> None:
    """Follow the advice until no node reports a problem and `doctor` finds none."""
    followed = waits = 0
    while cluster.troubles() or followed:
        dead = [node for node in cluster.nodes if not node.is_alive]
        node, fix = (dead[0], _for_refused_start(dead[0])) if dead else _diagnose(cluster)
        if fix is None and not cluster.troubles():
            return
        is_followed = fix is not None and _follow(cluster, node, fix)
        followed, waits = followed + is_followed, waits + (not is_followed)
        if followed > ROUNDS_MAX or waits > (WAITS_MAX if cluster.shape.voters >= 3 else 2):
            raise NoRepairError(f"the advice does not help: {cluster.troubles()}; the last was: {fix}")


def inspect(node: Node) -> dict:
    done = node.cluster.run("raft-engine", "inspect", node.data, "-o", "json")
    assert done.code in {0, 14}, done.err
    return json.loads(done.out)


def follow_inspect(node: Node, report: dict) -> bool:
    node.cluster.note(f"inspect: {[problem['message'] for problem in report['problems']]}")
    advice = "\n".join(report["next"])
    if file := re.search(r'if no later release has run here, set "format" in (\S+)', advice):  # none has
        known = re.search(r"this program knows \((\d)\)", str(report["problems"]))
        rewrite(Path(file[1]), later_identity, int(known[1]))
        return True
    if re.search("new-cluster|recover plan", _ALTERNATIVE.split(advice)[0]):
        raise NoRepairError(f"inspect advises a recovery: {advice}")
    return _follow(node.cluster, node, advice)


def _for_refused_start(node: Node) -> str:
    """Return the advice for a process that has ended. `inspect` cannot know which node a directory should have."""
    return node.process.err.partition("if these are right")[2] or "raft-engine inspect"


def _diagnose(cluster: Cluster) -> tuple[Node | None, str | None]:
    """Return the first fix of `doctor` that names a step, and its node. "": only to wait."""
    done = cluster.run("raftctl", "doctor", "-o", "json")
    findings = json.loads(done.out)["data"]["findings"]
    problems = [one for one in findings if one["severity"] != "info" and NO_CHECKSUMS not in one["evidence"]]
    for one in problems:
        cluster.note(f"doctor: {one['rule']}, node {one['node']}: {one['evidence']}; fix: {one['fix']}")
    for one in sorted(problems, key=lambda one: one["node"] is None):
        if any(not re.match(r"doctor|status|watch|health", step["raftctl"] or "") for step in _steps(one["fix"] or "")):
            return one["node"] and cluster.nodes[one["node"] - 1], one["fix"]
    return None, "" if problems else None


def _steps(advice: str) -> list[re.Match]:
    """Return the steps of the first alternative. The files as they were before the damage are lost."""
    return list(_STEP.finditer(_ALTERNATIVE.split(advice.rsplit("if that directory is lost", maxsplit=1)[-1])[0]))


def _follow(cluster: Cluster, node: Node | None, advice: str) -> bool:
    """Take the steps of the first alternative. Return False if there is nothing to do but wait."""
    steps = _steps(advice)
    for step, following in zip(steps, [*steps[1:], None], strict=False):
        if step["raftctl"]:
            if not _run(cluster, shlex.split(step["raftctl"])):
                return False
            continue
        assert node is not None, f"the advice names no node: {advice}"
        if step["inspect"]:
            node.stop()
            if (report := inspect(node))["problems"]:
                return follow_inspect(node, report)
            if not node.start() and "if these are right" not in node.process.err:
                raise NoRepairError(f"{node} does not start, but inspect finds nothing: {node.process.err[-600:]}")
        elif step["moved"]:
            node.stop()
            moved = Path(step["moved"]) if step["moved"].startswith("/") else node.data
            cluster.note(f"move {moved} away")
            if moved.exists():
                moved.rename(cluster.root / f"{secrets.token_hex(4)}.lost")
        elif following is None or not (following["stopped"] or following["inspect"]):
            node.stop()
            if not node.start(*(["--stopped"] if step["stopped"] else [])):
                break
    return bool(steps)


def _run(cluster: Cluster, words: list[str]) -> bool:
    """Run a recommended command. Return False if it was refused for a reason that passes."""
    if cluster.shape.voters >= 3:
        until(cluster.current_leader, "a leader")
    done = cluster.run("raftctl", *words, "--yes", "--confirm", NAME)
    if done.code and cluster.shape.voters < 3:
        raise NoRepairError(f"raftctl {' '.join(words)} exits with {done.code}")
    if done.code in {5, 6} and words[0] != "runs" and (resume := re.search(r"raftctl (runs resume \S+)", done.err)):
        _run(cluster, resume[1].split())  # the damage has interrupted another run, which still holds the lock
        return False
    return not (done.code in {6, 11} or (done.code == 5 and _PASSING.search(done.err)))
