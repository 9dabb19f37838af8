"""The same jobs under `raftctl lock` and under flock(1). They differ only where docs/coordination.md says so."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import uuid
from contextlib import closing
from pathlib import Path

import pytest

from tests.interactive_shell import CTRL_C, CTRL_Z, DEFAULT_SIGNALS, InteractiveShell
from tests.polling import DEADLINE_S

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("flock"), reason="needs flock")]

GUIDE = Path(__file__).parents[2] / "docs" / "coordination.md"
SCRIPTS = {
    "stay": "trap 'echo terminated; exit 7' TERM; : > started; while [ -e started ]; do sleep 0.02; done; echo finished",
    "await-start": "until [ -e started ]; do sleep 0.02; done",
    "ask": "echo ready; if read -r line; then echo got $line; else echo no input; fi",
}
ALIKE = {
    "exit code": ("locked sh -c 'exit 42'; echo $?", "42"),
    "killed job": ("locked sh -c 'kill -KILL $$'; echo $?", "137"),
    "arguments": ("locked printf '<%s>' '' 'a b' -- --help '$x'", "<><a b><--><--help><$x>"),
    "bytes": (r"printf 'a\0\377' | locked cat | od -An -tx1", "61 00 ff"),
    "unread input": ("echo rest | { locked true; cat; }", "rest"),
    "closed input": ("locked sh -c 'read line; echo $?' <&-", "1"),
    "standard error": ("locked sh -c 'echo a; echo b >&2' 2>&1 > /dev/null", "b"),
    "open file": ("locked sh -c 'echo a >&7' 7> file; cat file", "a"),
    "reader leaves": ("locked yes | head -1; echo ${PIPESTATUS[0]}", "y 141"),
    "inheritance": ("umask 027; ulimit -n 99; X=y locked sh -c 'umask; ulimit -n; echo $X'", "0027 99 y"),
    "nohup": ("nohup locked sh -c 'kill -HUP $$; echo alive'", "alive"),
    "late writer": ("locked bash -c 'seq 9999 > >(sleep 0.2; gzip > a.gz)'; locked zcat a.gz | wc -l", "9999"),
}
"""A line of bash, and its output."""
DIFFERENT_IN_TEXT = {
    "The lock is held at the timeout": ("locked if-free true; echo $?", "1", "6"),
    "The program is not found": ("locked ./missing; echo $?", "69", "127"),
    "The program is not executable": ("touch a; locked ./a; echo $?", "69", "126"),
    "The holder gets SIGTERM": ("locked stay & await-start; kill $!; wait $!; echo $?", "143 finished", "terminated 7"),
    "The holder is killed": (
        "locked stay & await-start; kill -KILL $!; if-free true; [ $? = 1 ] || locked true",
        "finished",
        "terminated",
    ),
    "The command leaves a process behind": (
        "locked sh -c 'stay &'; await-start; if-free true; echo $?",
        "1 finished",
        "terminated 0",
    ),
    "The command starts a daemon": ("locked setsid -f stay; await-start; if-free true; echo $?", "1 finished", "0 finished"),
}
"""For a rule in the guide's text: a line of bash, its output with flock, and its output with raftctl."""
DIFFERENT_IN_TABLE = {
    "A script has no `#!` line": ("echo true > a; chmod +x a; locked ./a; echo $?", "0", "126"),
    "The command is `setsid JOB`": (
        "locked setsid sh -c 'exit 3'; echo $?; locked setsid -w sh -c 'exit 3'; echo $?",
        "3 3",
        "0 3",
    ),
    "The first process calls `setsid()` or `setpgrp()`": (
        f"locked {shlex.quote(sys.executable)} -c 'import os; os.setpgrp()'; echo $?",
        "0",
        "1",
    ),
}
"""Likewise, for a row of the guide's table."""
DIFFERENT = DIFFERENT_IN_TEXT | DIFFERENT_IN_TABLE
DIFFERENT_ON_TERMINAL = {
    "The command opens `/dev/tty`": ("locked sh -c 'true < /dev/tty && echo opened || echo failed'", "", "opened", "failed"),
    "You press Ctrl-Z": ("locked ask", CTRL_Z, "Stopped", "cannot be suspended"),
    "A command that starts in the background reads the terminal": ("locked ask &", "", "Stopped", "no input"),
}
"""Likewise, with the key that is pressed when the job is ready."""


@pytest.fixture(params=["flock", "raftctl"])
def tool(request):
    return request.param


@pytest.fixture
def environment(shared, tmp_path, tool):
    """Put the scripts on PATH, together with `locked` and `if-free`, which run their arguments under the tool."""
    lock = f"{shlex.quote(sys.executable)} -m raftctl lock jobs/{uuid.uuid4().hex} --quiet"
    wrappers = {
        "flock": {"locked": 'exec flock lock "$@"', "if-free": 'exec flock --timeout 0 lock "$@"'},
        "raftctl": {"locked": f'exec {lock} -- "$@"', "if-free": f'exec {lock} --timeout 0 -- "$@"'},
    }
    for name, line in (SCRIPTS | wrappers[tool]).items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / name).chmod(0o755)
    return shared.environment(PATH=f"{tmp_path}:{shared.environment()['PATH']}")


@pytest.fixture
def shell(tmp_path, environment):
    with closing(InteractiveShell(tmp_path, environment)) as shell:
        yield shell


def output_of(line: str, directory: Path, environment: dict[str, str]) -> str:
    """Run the line, let `stay` finish, and return the output on one line."""
    command = [*DEFAULT_SIGNALS, "bash", "-c", f"{line}; rm -f started"]
    output = subprocess.check_output(command, cwd=directory, env=environment, input="", text=True, timeout=DEADLINE_S)
    return " ".join(output.split())


@pytest.mark.parametrize("case", ALIKE)
def test_a_job_behaves_alike(tmp_path, environment, case):
    line, expected = ALIKE[case]
    assert output_of(line, tmp_path, environment) == expected


@pytest.mark.full
@pytest.mark.parametrize("case", DIFFERENT)
def test_an_intended_difference(tmp_path, environment, tool, case):
    line, with_flock, with_raftctl = DIFFERENT[case]
    assert output_of(line, tmp_path, environment) == (with_flock if tool == "flock" else with_raftctl)


@pytest.mark.parametrize("case", DIFFERENT_ON_TERMINAL)
def test_an_intended_difference_on_a_terminal(shell, tool, case):
    line, key, with_flock, with_raftctl = DIFFERENT_ON_TERMINAL[case]
    shell.type(f"{line}\n")
    if key:
        shell.expect("ready")
        shell.type(key)
    assert shell.expect(f"{with_flock}|{with_raftctl}") == (with_flock if tool == "flock" else with_raftctl)


def test_the_guide_lists_these_differences():
    section = GUIDE.read_text().partition("### Differences from flock\n")[2].partition("\n#")[0]
    _title, *cases = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("| ")]
    assert cases == [*DIFFERENT_IN_TABLE, *DIFFERENT_ON_TERMINAL]


@pytest.mark.parametrize(
    "typed", ["locked ask\nword\n", "echo word | locked ask &\n"], ids=["terminal", "pipe in background"]
)
def test_a_job_gets_its_input(shell, typed):
    shell.type(typed)
    assert shell.expect("got word|no input") == "got word"


@pytest.mark.parametrize("tool", ["raftctl"])
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sh -c 'timeout 600 locked ask; true'", "got word"),
        ("""sh -c 'trap "" TSTP; timeout 600 timeout 600 locked ask; true'""", "got word"),
        ("echo $(timeout 600 locked ask >&2)", "got word"),
        ("timeout 600 locked ask & wait", "no input"),
        ("sh -c 'timeout 600 locked ask; true' & wait", "no input"),
        ("""sh -c 'trap "" TSTP; locked ask; true' & sleep 600""", "no input"),
        ("bash -c 'set -m; locked ask & wait'", "cannot tell"),
    ],
)
@pytest.mark.sampled(3)
def test_timeout_is_told_from_the_background(shell, line, expected):
    shell.type(f"{line}\nword\n")
    assert shell.expect("got word|no input|cannot tell") == expected


def test_ctrl_c_ends_the_job_and_its_loop(shell):
    shell.type("bash -c 'for n in 1 2; do locked ask; done'\n")
    shell.expect("ready")
    shell.type(CTRL_C)
    assert shell.exit_code() == 130


def test_a_job_learns_of_a_new_window_size(shell):
    shell.type("""locked sh -c 'trap "exit 7" WINCH; echo ready; while :; do sleep 0.02; done'\n""")
    shell.expect("ready")
    shell.resize()
    assert shell.exit_code() == 7


@pytest.mark.parametrize("tool", ["raftctl"])
def test_a_pipeline_goes_on_after_ctrl_z(shell):
    shell.type("locked ask | cat\n")
    shell.expect("ready")
    shell.type(CTRL_Z)
    shell.expect("cannot be suspended")
    shell.type("word\n")
    assert shell.expect("got word|Stopped") == "got word"
    assert shell.exit_code() == 0


@pytest.mark.parametrize("tool", ["raftctl"])
def test_a_pager_in_the_background_does_not_suspend_the_holder(shell):
    job = """sh -c 'trap "echo passed on >&2; exit" USR1; stay'"""
    shell.type(f"locked {job} | sh -c 'await-start; read line < /dev/tty' &\n")
    shell.type("until grep -q '^State:.T' /proc/$!/status; do sleep 0.02; done; kill -USR1 $(jobs -p)\n")
    assert shell.expect("passed on|Stopped") == "passed on"
