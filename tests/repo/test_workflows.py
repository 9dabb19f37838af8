"""The scripts of CI work under the conditions of a container job, and a failed job keeps its logs."""

from __future__ import annotations

import os
import shutil
import subprocess
import tarfile

import pytest
import yaml

from tests.repo.tree import ROOT


@pytest.mark.slow
def test_git_works_in_a_clone_of_another_user_and_with_another_home(tmp_path):
    if os.geteuid() != 0:
        pytest.skip("needs root")
    clone = tmp_path / "a clone"
    subprocess.run(["git", "init", "--quiet", clone], check=True)
    subprocess.run(["chown", "-R", "1001", clone], check=True)
    script = 'source "$0"; export HOME=/nonexistent; git ls-files; git clone "$(pwd -P)" ../copy'
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "GIT_CONFIG_NOSYSTEM": "1"}
    subprocess.run(["bash", "-c", script, ROOT / ".ci/common.sh"], cwd=clone, env=environment, check=True)


def test_the_archive_has_the_logs_and_no_keys(tmp_path):
    logs = {"build/console.log", "build/junit/test.xml", ".demo/test/tmp/a: b/node.log"}
    for name in (*logs, ".demo/test/tmp/ca.key"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    subprocess.run(["bash", tmp_path / ".ci/pack-logs"], check=True)
    with tarfile.open(tmp_path / "build/logs.tar.gz") as archive:
        assert set(archive.getnames()) == logs


@pytest.mark.parametrize("file", ["ci.yml", "full.yml"])
def test_every_job_fails_with_its_script_and_then_uploads_its_logs(file):
    workflow = yaml.safe_load((ROOT / ".github/workflows" / file).read_text())
    assert workflow["defaults"]["run"]["shell"] == "bash"  # the default shell has no pipefail
    for job in workflow["jobs"].values():
        pack, upload = (step for step in job["steps"] if "failure()" in step.get("if", ""))
        assert (pack["run"], upload["with"]["path"]) == ("bash .ci/pack-logs", "build/logs.tar.gz")
