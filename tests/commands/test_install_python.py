"""The Python with which `cluster apply` installs a node."""

import os
import subprocess
import sys

import pytest

from raft_engine.common.installer import software
from raft_engine.common.installer.machine import InstallError
from raftctl.runbook.apply.delivery import _FIND_PYTHON

OLD_PYTHON = f"""#!/bin/sh
exec {sys.executable} -c "import sys; sys.version_info = (3, 11, 2); $3"
"""


def found_in(root, pythons):
    """Return what the search prints on a machine whose node, system and `PATH` have Python 3.11."""
    old = ["opt/raft/bin/python", "usr/bin/python3", "usr/bin/python3.11"]
    for name in [*old, *pythons]:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(OLD_PYTHON if name in old else f'#!/bin/sh\nexec {sys.executable} "$@"\n')
        (root / name).chmod(0o755)
    (root / "usr/local/bin").mkdir(parents=True, exist_ok=True)
    (root / "usr/local/bin/raft-engine").symlink_to(root / "opt/raft/bin/raft-engine")
    variables = {"RAFT_INSTALL_ROOT": str(root), "PATH": f"{root}/usr/bin:{os.defpath}"}
    return subprocess.check_output(
        ["sh", "-c", _FIND_PYTHON, "sh", "print(__import__('sys').version_info >= (3, 15))"], env=variables, text=True
    )


@pytest.mark.slow
@pytest.mark.parametrize("python", ["usr/bin/python3.15", "usr/local/bin/python3.15", "usr/local/bin/python3"])
def test_an_upgrade_leaves_the_old_python_of_the_node(tmp_path, python):
    assert found_in(tmp_path, [python]) == "True\n"


@pytest.mark.slow
def test_a_machine_with_only_an_old_python_says_what_it_needs(tmp_path):
    assert "no Python 3.15" in found_in(tmp_path, [])


def test_no_environment_is_built_on_a_python_in_a_home_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(software, "ROOT", tmp_path.resolve())
    monkeypatch.setattr(sys, "executable", str(tmp_path / "root/.local/bin/python3.15"))
    with pytest.raises(InstallError, match="a service cannot run"):
        software._build(tmp_path / "opt/raft", None)
