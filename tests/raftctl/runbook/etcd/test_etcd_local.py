"""The command line of a member of etcd on this machine: read, and changed for a new start."""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftctl.errors import CtlError
from raftctl.runbook.etcd import local_driver
from raftctl.runbook.etcd.local_driver import MemberProcess, joining, process_of
from tests.properties import examples

NAMES = st.from_regex(r"[a-z][a-z-]{0,12}", fullmatch=True)
VALUES = st.text("ab=-/:1 ", max_size=8)
OPTIONS = st.lists(
    st.tuples(NAMES, VALUES, st.sampled_from(["--{}={}", "-{}={}"]))
    | st.tuples(NAMES, VALUES.filter(lambda value: not re.match("--?[a-z]", value)), st.just("--{} {}"))
)
CLUSTER = "m1=http://a:1,m2=http://b:1,m2=http://b:2"


@pytest.mark.slow
@settings(max_examples=examples(150))
@given(OPTIONS)
def test_options_are_read_however_they_are_written(options):
    words = ["etcd"]
    for name, value, form in options:
        words += form.format(name, value).split(" ", 1) if " " in form else [form.format(name, value)]
    words = [words[0], "--switch-1", *words[1:], "--switch-2"]
    process = MemberProcess(words, "/")
    assert (process.option("switch-1"), process.option("switch-2")) == ("true", "true")
    assert {name: process.option(name) for name, _value, _form in options} == {name: value for name, value, _form in options}


def test_an_option_without_a_value_does_not_swallow_the_next_one():
    words = "etcd --client-cert-auth --trusted-ca-file ca.crt --name m2 --peer-client-cert-auth"
    assert joining(MemberProcess(shlex.split(words), "/srv"), CLUSTER).words[1:5] == [
        *("--client-cert-auth=true", "--trusted-ca-file=ca.crt", "--name=m2", "--peer-client-cert-auth=true")
    ]


def test_a_member_joins_with_the_present_members_and_its_own_settings():
    words = "etcd --force-new-cluster --name m2 -data-dir=d2 --initial-cluster m2=http://old:1 --quota-backend-bytes 9"
    variables = {
        "ETCD_INITIAL_CLUSTER_STATE": "new",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": "http://old:1",
        "ETCD_WAL_DIR": "w",
    }
    process = joining(MemberProcess(shlex.split(words), "/srv", variables), CLUSTER)
    assert process.words == [
        *("etcd", "--name=m2", "--data-dir=d2", "--quota-backend-bytes=9", f"--initial-cluster={CLUSTER}"),
        *("--initial-cluster-state=existing", "--initial-advertise-peer-urls=http://b:1,http://b:2"),
    ]
    assert process.variables == {"ETCD_WAL_DIR": "w"}
    assert (str(process.data_dir), str(process.path("wal-dir"))) == ("/srv/d2", "/srv/w")


@pytest.mark.parametrize(
    ("url", "start", "message"),
    [
        ("http://192.0.2.1:2379", None, "does not run on this machine"),
        ("http://127.0.0.1:1", None, "its command line is unknown"),
        ("http://127.0.0.1:1", "etcd --name m2", "`start` in the context is not the command line of the member m1"),
        ("http://127.0.0.1:1", "etcd --name m1 --config-file etcd.yaml", "etcd.yaml cannot be read"),
    ],
)
def test_what_is_no_process_of_ours_is_left_alone(url, start, message):
    with pytest.raises(CtlError, match=message) as refused:
        process_of("m1", url, start)
    assert refused.value.code == "refused"
    assert "--driver command" in refused.value.hint


def test_a_member_with_a_configuration_file_is_restarted_as_it_is_but_not_rebuilt(tmp_path):
    (tmp_path / "etcd.yaml").write_text("name: m1\ndata-dir: /srv/m1\n")
    start = f"etcd --name ignored --config-file {tmp_path}/etcd.yaml"
    process = process_of("m1", "http://127.0.0.1:1", start)
    assert (process.directories, joining(process, CLUSTER).words) == (["/srv/m1"], shlex.split(start))
    with pytest.raises(CtlError, match="reads its options from a file"):
        process_of("m1", "http://127.0.0.1:1", start, wipes=True)


@pytest.fixture
def running():
    """The URL of a port at which a process of ours listens: this one. Its data would be in the
    folder default.etcd.
    """
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"http://127.0.0.1:{server.getsockname()[1]}"


@pytest.mark.slow
def test_the_command_line_in_the_context_outweighs_that_of_the_running_process(running):
    start = f"etcd --name m1 --data-dir {Path.cwd()}/default.etcd --quota-backend-bytes 9"
    process = process_of("m1", running, start)
    assert (process.words, process.folder) == (shlex.split(start), str(Path.cwd()))
    assert process.before == process_of("default", running, None).words  # for the way back


@pytest.mark.parametrize("other", ["--data-dir /srv/m1", "--data-dir default.etcd --wal-dir /srv/wal"])
def test_a_member_is_not_restarted_without_its_data(running, other):
    with pytest.raises(CtlError, match="it would lose its data") as refused:
        process_of("m1", running, f"etcd --name m1 {other}")
    assert refused.value.code == "refused"


@pytest.mark.slow
@pytest.mark.parametrize(("handler", "ended_by"), [("SIG_DFL", signal.SIGTERM), ("SIG_IGN", signal.SIGKILL)])
def test_a_member_that_is_never_reaped_is_stopped_without_a_pidfd(monkeypatch, handler, ended_by):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.setattr(local_driver, "_STOP_S", 1 if ended_by == signal.SIGKILL else 60)
    program = f"import signal as s; s.signal(s.SIGTERM, s.{handler}); print(flush=True); s.pause()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as member:
        member.stdout.readline()
        monkeypatch.setattr(local_driver, "_pid_at", lambda _url: member.pid)
        local_driver.LocalMember(None, "").stop()
        assert member.poll() == -ended_by
