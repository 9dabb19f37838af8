"""`run_on`: one command on another machine."""

from __future__ import annotations

import random
import re
from pathlib import Path

import pytest

from raftctl.errors import CtlError
from raftctl.runbook.drivers.remote import run_on
from tests.raftctl import fake_ssh

BANNER = "echo Welcome; echo Welcome >&2\n"


@pytest.fixture(autouse=True)
def login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    fake_ssh.install(tmp_path / "bin", monkeypatch)
    (tmp_path / "bin/n1.sh").write_text(BANNER)
    return tmp_path / "bin/n1.sh"


def failure(*words: str, host: str = "n1", limit_s: float = 300) -> CtlError:
    with pytest.raises(CtlError) as caught:
        run_on(host, words, "a test", limit_s=limit_s)
    assert "Welcome" not in caught.value.message
    return caught.value


@pytest.mark.slow
def test_words_arrive_unchanged() -> None:
    draw = random.Random(1)
    words = ["".join(draw.choices(" '\"\\$`(){};&|*~#!-\né.%07c", k=draw.randrange(8))) for _ in range(300)]
    assert run_on("n1", ["printf", r"%s\0", *words], "a test").stdout.split("\0")[:-1] == words


def test_the_login_shell_gets_nothing_that_tcsh_or_fish_would_change(login: Path) -> None:
    login.write_text(f'printf %s "$*" > {login}.line')
    run_on("n1", ["true", "a\nb", "!c", "d\\\\"], "a test")
    assert not re.search(r"\n|!|\\[\\']", Path(f"{login}.line").read_text("utf-8"))


def test_the_input_arrives_whole() -> None:
    assert run_on("n1", ["cat"], "a test", stdin=b"x" * 1_000_000).stdout == "x" * 1_000_000


def test_the_result_has_only_the_output_of_the_command() -> None:
    words = ["sh", "-c", "echo $SUDO_AS $PWD; echo warning >&2; exit 3"]
    assert run_on("n1", words, "a test", check=False) == (3, "root /\n", "warning\n")


def test_an_ipv6_address_loses_its_brackets() -> None:
    assert run_on("[::1]", ["printenv", "SSH_HOST"], "a test").stdout == "::1\n"


def test_a_failed_command_is_quoted() -> None:
    error = failure("sh", "-c", "echo 'Permission denied (file)' >&2; exit 1")
    assert error.code == "command_failed"
    assert "(file)" in error.message


@pytest.mark.parametrize(
    ("printed", "status", "code", "remedy"),
    [
        ("Host key verification failed.", 255, "login_failed", "fingerprint"),
        ("REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed.", 255, "login_failed", "old key"),
        ("op@n1: Permission denied (publickey).", 255, "login_failed", "IdentityFile"),
        ("sudo: a password is required", 1, "login_failed", "NOPASSWD"),
        ("sh: sudo: not found", 127, "login_failed", "install sudo"),
        ("ssh: connect to host n1 port 22: No route to host", 255, "unreachable", "sshd"),
    ],
)
def test_a_failed_login_has_its_remedy(login: Path, printed: str, status: int, code: str, remedy: str) -> None:
    login.write_text(f"{BANNER}echo '{printed}' >&2; exit {status}")
    error = failure("true")
    assert error.code == code
    assert remedy in error.hint
    assert error.hint.commands[0].argv[:2] == ["ssh", "n1"]


def test_a_connection_that_drops_leaves_the_outcome_unknown() -> None:
    assert failure("sh", "-c", "exit 255").code == "connection_lost"


@pytest.mark.slow
def test_a_command_has_a_time_limit() -> None:
    assert failure("sleep", "600", limit_s=0.1).code == "command_failed"


@pytest.mark.parametrize("host", ["", "-V", "a b", "a;b"])
def test_a_host_is_a_name_or_an_address(host: str) -> None:
    assert failure("true", host=host).code == "config"


def test_a_missing_ssh_is_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "OpenSSH" in failure("true").hint
