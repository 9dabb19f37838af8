"""`raft-engine accept-copy`: a person vouches for a copied directory."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import pytest

from raft_engine.__main__ import main
from raft_engine.commands import accept_copy
from raft_engine.errors import TransportError
from raft_engine.lifecycle import copy_evidence
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Copied, load_identity
from tests.certificates import Authority
from tests.commands.directories import make_directory
from tests.messages import mentions
from tests.storage.data_dirs import open_dir


@pytest.fixture
def copy(tmp_path):
    """A copy of a directory whose node was killed."""
    make_directory(tmp_path / "n1")
    shutil.copytree(tmp_path / "n1", tmp_path / "copy")
    return tmp_path / "copy"


def start(directory) -> Copied:
    """Open the directory as a start of its node does."""
    data_dir = open_dir(directory)
    data_dir.close()
    return data_dir.identity.copied


@pytest.mark.slow
def test_a_copied_directory_is_noticed_until_it_is_accepted(copy, capsys):
    assert Copied.RUNNING == start(copy) == start(copy)
    assert 0 == main(["accept-copy", str(copy), "--confirm", "demo"])
    assert "is accepted" in capsys.readouterr().err
    assert Copied.NO == start(copy)


def test_a_copy_whose_log_names_no_members_can_be_accepted(tmp_path, capsys):
    """As after the wipe of a node that joined later."""
    open_dir(tmp_path / "n1").close()
    copy = shutil.copytree(tmp_path / "n1", tmp_path / "copy")
    assert 0 == main(["accept-copy", str(copy), "--confirm", "demo"])
    assert "is accepted" in capsys.readouterr().err


@pytest.mark.slow
def test_a_copy_can_be_accepted_before_its_node_was_started_on_it(copy):
    assert 0 == main(["accept-copy", str(copy), "--confirm", "demo"])
    assert Copied.NO == start(copy)


@pytest.mark.slow
@pytest.mark.parametrize(("typed", "code", "copied"), [("demo\n", 0, Copied.NO), ("yes\n", 20, Copied.RUNNING)])
def test_the_operator_is_asked_what_the_program_cannot_know(copy, capsys, monkeypatch, typed, code, copied):
    start(copy)
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: typed))
    assert code == main(["accept-copy", str(copy)])
    assert "continue only if nodes 2 and 3 will not return, and no later copy of node 1 exists" in capsys.readouterr().err
    assert copied == start(copy)


def test_another_clusters_name_accepts_nothing(copy, capsys):
    start(copy)
    assert 2 == main(["accept-copy", str(copy), "--confirm", "other"])
    assert "nothing was changed" in capsys.readouterr().err
    assert Copied.RUNNING == start(copy)


def test_a_copy_that_is_known_to_be_older_cannot_be_accepted(copy, capsys):
    data_dir = open_dir(copy)
    data_dir.fence("node 2 says: start 3 is known")
    data_dir.close()
    assert 5 == main(["accept-copy", str(copy), "--confirm", "demo"])
    stderr = capsys.readouterr().err
    assert mentions(stderr, "node 2 says: start 3 is known", "nothing was changed")
    assert "rejoin-node 1" in stderr
    assert load_identity(copy, Files()).fenced


def test_an_older_program_refuses_a_fenced_directory_rather_than_forget_it(copy):
    assert (copy / "identity.json").read_bytes().startswith(b'{"format":1,')
    data_dir = open_dir(copy)
    data_dir.fence("node 2 says: start 3 is known")
    data_dir.close()
    assert (copy / "identity.json").read_bytes().startswith(b'{"format":2,')


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [True, False])
def test_the_others_are_asked_with_the_certificates_of_node_toml(copy, tmp_path, monkeypatch, has_tls):
    authority = Authority(tmp_path / "ca")
    authority.node(1)
    names = {"cert": authority.folder / "node-1.crt", "key": authority.folder / "node-1.key", "ca": authority.file}
    tls = "".join(f'{key} = "{path}"\n' for key, path in names.items())
    listen = '[listen]\nmanagement = "127.0.0.1:1"\nraft = "127.0.0.1:2"\n'
    node = f'cluster = "demo"\nnode_id = 1\ndata_dir = "{copy}"\n{listen}'
    (tmp_path / "node.toml").write_text(node + (f"[tls]\n{tls}" if has_tls else ""), "utf-8")
    asked = set()

    async def ask(_address, _cluster, _request, _timeout_s, tls, **_):
        asked.add(tls.loaded is not None)
        raise TransportError("nobody")

    monkeypatch.setattr(accept_copy, "bootstrap_call", ask)
    assert 0 == main(["accept-copy", "--config", str(tmp_path / "node.toml"), "--confirm", "demo"])
    assert {has_tls} == asked


async def test_a_running_node_is_reported_at_the_address_where_it_answered(copy, monkeypatch):
    monkeypatch.setattr(copy_evidence, "_stored_addresses", lambda *_: {1: "stored:1"})
    monkeypatch.setattr(copy_evidence, "_reported_addresses", lambda _: {1: "reported:1"})

    async def ask(address, _request):
        if address != "stored:1":
            raise TransportError("nobody")
        return SimpleNamespace(node_id=1)

    evidence = await copy_evidence.gather(copy, load_identity(copy, Files()), ask)
    assert evidence.runs_at == "stored:1"


def test_a_script_that_is_not_asked_is_warned_of_the_loss(copy, tmp_path, capsys, monkeypatch):
    listen = '[listen]\nmanagement = "127.0.0.1:1"\nraft = "127.0.0.1:2"\n'
    (tmp_path / "node.toml").write_text(f'cluster = "demo"\nnode_id = 1\ndata_dir = "{copy}"\n{listen}', "utf-8")

    async def ask(*_, **__):
        raise TransportError("nobody")

    monkeypatch.setattr(accept_copy, "bootstrap_call", ask)
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: False))
    assert 0 == main(["accept-copy", "--config", str(tmp_path / "node.toml")])
    assert mentions(capsys.readouterr().err, "may be lost", "nodes 2 and 3 will not return", "is accepted")
