"""A cluster's directory in git, and in the hands of an operator without a context for it."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from raftctl.client.discovery import Discovery
from raftctl.commands.observe import doctor
from raftctl.config.file import read_config
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machines import context_of
from raftctl.errors import CtlError
from raftctl.runbook.apply import runbook
from tests.commands.installed_host import append
from tests.messages import advised, mentions

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def sent(raftctl, tmp_path, monkeypatch):
    """The requests of the last `cluster apply`, by node. No node and no machine answers, so the command exits with 5."""
    found, silence = {}, CtlError("unreachable", "no reply")

    def deliver(_urls, requests):
        found.clear()
        found.update(requests)
        return {}, dict.fromkeys(requests, silence)

    monkeypatch.setattr(runbook, "deliver", deliver)
    monkeypatch.setattr(Discovery, "get", lambda *_args, **_options: silence)
    (tmp_path / "ours").mkdir()
    monkeypatch.chdir(tmp_path / "ours")
    Path(".gitignore").write_text("mine")
    raftctl("cluster new orders 127.0.0.2 127.0.0.3")
    return found


def test_git_gets_all_but_the_secrets(raftctl):
    for line in ("token create read shop", "context export --token-file shop.token", "cluster new orders 127.0.0.4"):
        raftctl(line)
    Path("mine").touch()
    subprocess.run(["git", "init", "-q"], check=True)
    ignored = subprocess.check_output(["git", "ls-files", "-oi", "--exclude-from=.gitignore"], text=True).split()
    assert {*ignored} == {"mine", "shop.token", "shop-orders.toml", *map(str, Path().glob("*/*.key"))}
    assert Path(".gitignore").read_text().count("*.key") == 1


@pytest.mark.slow
def test_a_merge_conflicts_only_in_the_tokens_file_and_is_named(raftctl):
    def git(*words):
        identity = "-c", "user.name=ann", "-c", "user.email=ann@example.com"
        return subprocess.run(["git", *identity, *words], capture_output=True, text=True, check=False).stdout

    git("init", "-b", "main")
    git("add", ".")
    git("commit", "-m", "begin")
    for name in ("ann", "bob"):
        git("checkout", "-b", name, "main")
        raftctl(f"token create read {name}")
        git("commit", "-am", name)
    git("merge", "ann")
    assert git("diff", "--name-only", "--diff-filter=U").split() == ["certs/tokens"]
    assert mentions(Path("orders-1/tokens").read_text(), "bob", "ann")
    assert mentions(raftctl("cluster apply", code=3).err, "merge conflict", "both sides")


def test_a_revoked_line_that_a_merge_has_brought_back_is_named(raftctl):
    raftctl("token create read old")
    tokens = Path("certs/tokens")
    (line,) = (line for line in tokens.read_text().splitlines() if line.split()[1:2] == ["old"])
    token_id = line.partition("sha256:")[2][:8]
    raftctl(f"token revoke {token_id}")
    assert "is back" not in raftctl("token list").err
    tokens.write_text(f"{tokens.read_text()}{line}\n")
    assert mentions(raftctl("token list").err, "is back", f"token revoke {token_id}")
    raftctl(f"token revoke {token_id}")
    assert "is back" not in raftctl("token list").err


def test_a_context_with_a_replaced_ca_is_named(raftctl):
    for line in ("cert client bob --role admin", "context export --cert certs/client-bob.crt"):
        raftctl(line)
    for line in ("cert ca --renew", "cert renew", "cert ca --drop-earlier"):
        raftctl(line)
    raftctl.config.write_text("")
    for key in Path().glob("*/*.key"):
        key.unlink()
    raftctl("context import bob-orders.toml")
    assert "context orders does not trust" in raftctl("cluster apply -o json", code=3).error["message"]


@pytest.mark.parametrize("options", ["", "-c orders"])
def test_a_missing_context_is_added_but_not_by_a_dry_run(raftctl, sent, options):
    context = read_config().contexts["orders"]
    raftctl.config.write_text("")
    raftctl(f"cluster apply --dry-run --confirm orders {options}", code=5)
    assert ([*sent], read_config().contexts) == ([1, 2], {})
    raftctl(f"cluster apply {options}", code=5)
    assert read_config().contexts == {"orders": context}


def test_other_commands_fall_back_on_the_directory(raftctl):
    raftctl.config.write_text("")
    assert "cluster orders" in raftctl("status", code=4).err


def test_a_context_of_the_same_name_is_neither_used_nor_changed(raftctl, sent, tmp_path):
    raftctl("context remove orders")
    raftctl(f"cluster new orders 127.0.0.9 --dir {tmp_path}/theirs/certs")
    theirs = read_config().contexts["orders"]
    for _ in range(2):
        raftctl("cluster apply --confirm orders", code=5)
    config = read_config()
    assert (config.current_context, config.contexts["orders"], len(config.contexts)) == ("orders", theirs, 3)
    assert [request.cluster for request in sent.values()] == ["orders", "orders"]


def test_a_clone_without_keys_needs_an_access_file(raftctl, sent, monkeypatch):
    raftctl("cert client bob --role admin")
    raftctl("context export --cert certs/client-bob.crt")
    raftctl.config.write_text("")
    for key in Path().glob("*/*.key"):
        key.unlink()
    assert advised(raftctl("cluster apply -o json", code=3).error) == ["raftctl context import FILE"]
    raftctl("context import bob-orders.toml")
    raftctl("cluster apply", code=5)
    assert sent[1].files.keys() == {"ca.crt", "tokens", "node.toml"}
    assert mentions(raftctl("cert client eve --role read", code=3).err, "ca.key", "secret store")
    compared = []
    monkeypatch.setattr(doctor, "_uses_admins_tokens", lambda _session, _nodes, lines: compared.extend(lines or ()) or {})
    raftctl("doctor", code=4)
    assert "bob" in {line.name for line in compared}


def test_a_key_from_before_a_colleagues_renewal_is_not_sent(raftctl, sent):
    old = Path("orders-1/node-1.key").read_text()
    raftctl("cert renew")
    Path("orders-1/node-1.key").write_text(old)
    raftctl("cluster apply", code=5)
    assert [f"node-{node}.key" in request.files for node, request in sent.items()] == [False, True]


def test_a_key_of_another_kind_than_the_certificates_is_not_sent(raftctl, sent):
    key = ed25519.Ed25519PrivateKey.generate()
    Path("orders-1/node-1.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    raftctl("cluster apply", code=5)
    assert [f"node-{node}.key" in request.files for node, request in sent.items()] == [False, True]


def test_a_colleagues_machine_is_installed_or_named(raftctl, sent):
    mine = raftctl.config.read_text()
    raftctl("cluster new orders 7=127.0.0.7")
    raftctl.config.write_text(mine)
    raftctl("cluster apply", code=5)
    assert [*sent] == [1, 2, 7]
    Path("certs/node-7.crt").unlink()
    assert mentions(raftctl("cluster apply", code=5).err, "warning", "orders-7")


def test_a_removed_node_gives_its_host_away_but_not_its_id(raftctl, sent):
    append(Path("certs/tokens"), "# removed: node 2\n")
    shutil.rmtree("orders-2")
    raftctl("cluster new orders 2=127.0.0.3", code=5)
    raftctl("cluster new orders 127.0.0.3")
    raftctl("cluster apply", code=5)
    assert [*sent] == [1, 3]


def test_a_context_of_the_same_name_without_a_ca_does_not_hide_that_of_the_directory(raftctl):
    raftctl.config.write_text('[contexts.orders]\nendpoints = ["127.0.0.9"]\n')
    raftctl("cluster apply --confirm orders", code=5)
    _theirs, ours = read_config().contexts.items()
    assert context_of(CertificateFolder(Path("certs"))) == ours


@pytest.fixture
def imported_after_mistyped(raftctl):
    entry = read_config().contexts["orders"]
    credentials = f'cacert = "{entry.cacert}"\ncert = "{entry.cert}"\n'
    raftctl.config.write_text(
        f'[contexts.mistyped]\nendpoints = ["127.0.0.2:91010"]\n{credentials}'
        f'[contexts.imported]\nendpoints = ["https://127.0.0.2:9101"]\n{credentials}'
    )


@pytest.mark.usefixtures("imported_after_mistyped")
def test_an_invalid_context_does_not_hide_one_that_trusts_the_ca(raftctl, sent):
    raftctl("cluster apply --confirm orders", code=5)
    assert ([*sent], [*read_config().contexts]) == ([1, 2], ["mistyped", "imported"])


@pytest.mark.usefixtures("imported_after_mistyped")
def test_an_invalid_context_does_not_hide_one_with_credentials_for_the_endpoint(raftctl):
    assert "-c imported" in raftctl("status -e https://127.0.0.2:9101", code=4).err
