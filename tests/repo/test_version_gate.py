"""Only `raftctl/cluster/releases.py` judges the version of a raft_engine node. Other code relies on its verdict."""

from __future__ import annotations

import ast
import re

from tests.repo.tree import ROOT, tracked

READERS = {
    "raftctl/cluster/releases.py": "the gate",
    "raftctl/cluster/history.py": "shows the version of a start",
    "raftctl/views/cluster.py": "shows the column VERSION",
    "raftctl/checks/doctor_cluster_rules.py": "reports versions that are not equal",
    "raftctl/checks/doctor_settings_rules.py": "compares the settings of nodes with equal versions",
    "raftctl/runbook/apply/evidence.py": "checks that a node runs what was installed",
    "raftctl/runbook/apply/runbook.py": "finds a node that does not run what is installed",
    "raftctl/runbook/apply/replaced.py": "names the versions that a run replaces",
    "raftctl/runbook/apply/planning.py": "names the version that a step installs",
    "raftctl/runbook/builtin/rolling_restart.py": "shows the version with which a node has returned",
}
OTHER_VERSIONS = re.compile(r"\b(access|address|began|token|tls)$")
"""The owners of an attribute `version` that is no node's."""
MODULES = {
    name: ast.parse(path.read_text("utf-8"))
    for path in tracked("raftctl/*.py")
    if "etcd" not in (name := str(path.relative_to(ROOT))) and name != "raftctl/client/access.py"
}


def reads_version(node: ast.AST) -> bool:
    is_version = isinstance(node, ast.Attribute) and node.attr == "version"
    return is_version and not OTHER_VERSIONS.search(ast.unparse(node.value))


def is_release_number(node: ast.AST) -> bool:
    return (
        isinstance(node, ast.Constant) and isinstance(node.value, str) and bool(re.fullmatch(r"0\.\d+(\.\d*)?", node.value))
    )


def test_only_the_listed_modules_read_a_version():
    assert {name for name, tree in MODULES.items() if any(map(reads_version, ast.walk(tree)))} == READERS.keys()


def test_no_module_has_the_number_of_a_release_to_compare_with():
    assert [name for name in READERS if any(map(is_release_number, ast.walk(MODULES[name])))] == []
