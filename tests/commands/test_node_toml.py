"""Every reader of node.toml accepts the same files, and a script may append to the file of a further machine."""

from __future__ import annotations

import json
import random
import subprocess
import sys
import tomllib

import pytest

from raft_engine.common.installer.machine import InstallError
from raft_engine.common.settings.node_toml import as_plain_toml, marked_as_inherited, parse_node_toml
from raft_engine.common.texts.text import UnreadableTextError
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import load_tokens
from raft_engine.recipes.client.endpoints import Access
from raft_engine.server.node_config import load_node_config
from raftctl.credentials.machine_folder import Machine
from raftctl.credentials.tokens import read_lines
from raftctl.errors import CtlError
from raftctl.runbook.apply import delivery
from raftctl.runbook.drivers import ssh
from tests.commands.installed_host import Host, append, describe

BEAT = "\n[raft]\nheartbeat_interval_ms = 41\n"
FORMS = {
    "TOML 1.1": lambda text: f"raft = {{\n heartbeat_interval_ms = 41, }}\n{text}".encode(),
    "a byte order mark": lambda text: (text + BEAT).encode("utf-8-sig"),
    "old line endings": lambda text: (text + BEAT).replace("\n", "\r").encode(),
    "appended": lambda text: (text + marked_as_inherited(BEAT.replace("41", "42")) + BEAT).encode(),
}


def further_machine(folder):
    with folder.together():
        return folder.put_machine("orders", Machine(2, "127.0.0.2", 9101, 7101), None) / "node.toml"


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_every_reader_accepts_what_the_node_accepts(tmp_path, monkeypatch, capsys, form):
    run = subprocess.run
    host = Host(tmp_path, monkeypatch, capsys)
    file = host.directory / "node.toml"
    file.write_bytes(odd := FORMS[form](file.read_text()))
    host.install()
    assert (host.etc / "node.toml").read_text().count("[raft]") <= 1  # an earlier release may run there
    (host.etc / "node.toml").write_bytes(odd)
    assert host.deliver().problems == []

    program = delivery._LOAD.replace("answer(request)", "sys.modules[request].present_settings()")
    sent = json.dumps([delivery._sources(), "raft_engine.common.installer.settings"])
    bare = run(
        [sys.executable, "-IS", "-c", program],
        input=sent,
        env={"RAFT_INSTALL_ROOT": str(host.root)},
        text=True,
        capture_output=True,
        check=True,
    )
    assert "'raft.heartbeat_interval_ms': 41" in bare.stdout

    further = further_machine(host.folder)
    host.folder.move_machine(Machine(1, "127.0.0.1", 9109, 7109))
    assert [load_node_config(one).raft.heartbeat_interval_ms for one in (file, further)] == [41, 41]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("head", ['cluster = "orders"\nnode_id = 1\n', "'node_id' = 1\n\"cluster\" = '''orders'''\n"])
def test_the_driver_ssh_finds_the_node_in_every_form(tmp_path, form, head):
    (tmp_path / "node.toml").write_bytes(FORMS[form](head))
    script = ssh._IF_THIS_NODE.replace("/etc/raft", str(tmp_path))
    words = ["sh", "-c", script, "sh", "another node", "", "true"]
    assert subprocess.run(words, capture_output=True, check=False).stdout == b"this machine has node 1 of cluster orders\n"


def test_the_driver_ssh_stops_no_node_that_could_not_read_its_settings_again(tmp_path):
    (tmp_path / "node.toml").write_text('cluster = "orders"\nnode_id = 1\n', "utf-16")
    script = ssh._IF_THIS_NODE.replace("/etc/raft", str(tmp_path))
    done = subprocess.run(
        ["sh", "-c", script, "sh", "node 1 of cluster orders", "", "true"], capture_output=True, check=False
    )
    assert (done.returncode, done.stdout.decode()) == (ssh._NOT_UTF_8, f"{tmp_path}/node.toml is not UTF-8\n")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["node.toml", "tokens", "ca.crt"])
def test_a_file_in_utf_16_on_the_machine_ends_a_delivery_before_any_change(tmp_path, monkeypatch, capsys, name):
    host = Host(tmp_path, monkeypatch, capsys)
    host.install()
    file = host.etc / name
    file.write_bytes(wide := file.read_text().encode("utf-16"))
    with pytest.raises(InstallError, match=f"{name}, line 1.*save the file as UTF-8"):
        host.deliver()
    assert file.read_bytes() == wide


@pytest.mark.parametrize("header", ["", "[raft]\n"])
def test_a_further_machine_inherits_what_a_script_does_not_set(tmp_path, header):
    folder, first = describe(tmp_path)
    append(first / "node.toml", BEAT)
    file = further_machine(folder)
    assert tomllib.loads(file.read_text())["raft"] == {"heartbeat_interval_ms": 41}
    append(file, f"{header}election_timeout_max_ms = 900\n")
    raft = load_node_config(file).raft
    assert (raft.heartbeat_interval_ms, raft.election_timeout_max_ms) == (41, 900)


def test_a_further_machine_forwards_writes_like_the_others(tmp_path):
    folder, first = describe(tmp_path)
    append(first / "node.toml", "[kv]\nforward_writes = false\n")
    assert not load_node_config(further_machine(folder)).forward_writes


@pytest.mark.slow
def test_appended_tables_override_inherited_ones():
    rng = random.Random(1)

    def tables():
        names = rng.sample(["raft", "storage"], rng.randint(0, 2))
        return "".join(
            f"\n[{name}]\n" + "".join(f"{key} = {rng.randrange(9)}\n" for key in rng.sample("abc", rng.randint(0, 3)))
            for name in names
        )

    for _ in range(300):
        inherited, appended = tables(), tables()
        old, new = tomllib.loads(inherited), tomllib.loads(appended)
        text = marked_as_inherited(inherited) + appended
        assert tomllib.loads(as_plain_toml(text)) == {name: old.get(name, {}) | new.get(name, {}) for name in old | new}
        with pytest.raises(UnreadableTextError, match=f"line {len(text.splitlines()) + 1},"):
            parse_node_toml(f"{text}wrong\n")


@pytest.mark.parametrize(
    "read",
    [load_tokens, read_lines, lambda path: Access.of(None, path, None, None, None).headers()],
    ids=["node", "raftctl", "connect"],
)
def test_each_reader_of_tokens_says_to_save_utf_16_as_utf_8(tmp_path, read):
    path = tmp_path / "tokens"
    path.write_text("admin ann cert:ann.client.orders\n", "utf-16")
    path.chmod(0o600)
    with pytest.raises((ConfigError, CtlError), match="tokens, line 1") as raised:
        read(path)
    assert "save the file as UTF-8" in f"{raised.value} {getattr(raised.value, 'hint', '')}"
