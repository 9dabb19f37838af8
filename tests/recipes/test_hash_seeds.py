"""`check_replicated` in other processes: raft_engine/testing/hash_seeds.py."""

from __future__ import annotations

import subprocess
import sys

import pytest

from raft_engine import Replicated, command
from raft_engine.testing.replicated import check_replicated

pytestmark = pytest.mark.slow

PREFIX = ""
SCRIPT = """
from raft_engine import Shared
from raft_engine.testing.replicated import check_replicated
class App(Shared): ...
check_replicated(App, runs=1, calls=5)
print("passed")
"""


class StoresOrder(Replicated):
    tags: list[str]

    @command
    def tag(self, tags: list[str]) -> None:
        self.tags = list(set(tags))


class ReturnsHash(Replicated):
    @command
    def shard(self, name: str) -> int:
        return hash(name)


class Sound(Replicated):
    groups: dict[str, set[str]]

    @command
    def tag(self, name: str, tags: list[str]) -> set[str]:
        sys.stdout.write(name)
        return self.groups.setdefault(PREFIX + name, set(tags))


@pytest.mark.parametrize(
    ("cls", "message"), [(StoresOrder, r"(?s)tags differs.*tag\("), (ReturnsHash, "the result differs")]
)
def test_the_check_finds_what_depends_on_the_hash_seed(cls, message):
    with pytest.raises(AssertionError, match=message):
        check_replicated(cls, runs=1, calls=30)


def test_sets_output_and_patches_of_the_test_are_no_difference(monkeypatch, caplog):
    monkeypatch.setitem(globals(), "PREFIX", "patched")
    check_replicated(Sound, runs=1, calls=30)
    assert "partly" not in caplog.text


def test_a_local_class_is_checked_with_a_warning(caplog):
    class Local(Sound): ...

    check_replicated(Local, runs=1, calls=5)
    assert "partly" in caplog.text


@pytest.mark.parametrize("words", [["script.py"], ["-c", "import script"]])
def test_a_script_may_run_the_check_at_its_top_level(tmp_path, words):
    (tmp_path / "script.py").write_text(SCRIPT)
    ended = subprocess.run([sys.executable, *words], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    assert (0, "passed\n") == (ended.returncode, ended.stdout)
