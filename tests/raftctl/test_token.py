"""What `raftctl token` draws: a secret that only its owner can read, and a line that nodes
accept.
"""

from __future__ import annotations

import hashlib
import os
import stat
import subprocess
import sys

import pytest

from raft_engine.management.access import Security, load_tokens
from raftctl.credentials.tokens import ROLES


@pytest.fixture
def here(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize("role", ROLES)
def test_nodes_know_the_token_by_the_printed_line(raftctl, here, role):
    (here / "tokens").write_text(raftctl(f"token {role} shop").out, "ascii")
    secret = (here / "shop.token").read_bytes().strip()
    assert role == str(Security(frozenset(), load_tokens(here / "tokens")).token_of(hashlib.sha256(secret).digest()).role)
    assert 43 == len(secret)  # 256 bits in base64
    assert secret.decode() not in (here / "tokens").read_text("ascii")


def test_the_token_is_for_its_owner_alone_and_is_never_printed(raftctl, here):
    result = raftctl("token operate shop -o json")
    secret = (here / "shop.token").read_text("ascii").strip()
    assert 0o600 == stat.S_IMODE((here / "shop.token").stat().st_mode)
    assert secret not in result.out + result.err
    assert result.data["line"].startswith("operate shop sha256:")


def test_a_token_that_exists_is_kept(raftctl, here):
    raftctl("token operate shop")
    before = (here / "shop.token").read_bytes()
    assert "nothing was written" in raftctl("token operate shop", code=5).err
    assert before == (here / "shop.token").read_bytes()


def test_a_pipe_gets_the_token_alone(here):
    words = [sys.executable, "-m", "raftctl", "token", "read", "shop", "--to", "-"]
    environment = {**os.environ, "RAFTCTL_CONFIG": str(here / "none.toml")}
    ran = subprocess.run(words, capture_output=True, text=True, check=True, env=environment)
    assert 43 == len(ran.stdout.strip())
    assert "read shop sha256:" in ran.stderr
    assert [] == list(here.glob("*.token"))


@pytest.mark.parametrize(("line", "message"), [("token root shop", "no role 'root'"), ("token read sh#op", "does not fit")])
def test_a_line_that_nodes_would_refuse_is_not_made(raftctl, here, line, message):
    assert message in raftctl(line, code=2).err
    assert [] == list(here.glob("*.token"))
