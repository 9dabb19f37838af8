"""`context export` and `context import`: one file gives a colleague access."""

from __future__ import annotations

import random
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from raftctl.config.access_file import read_access
from raftctl.config.settings import Flags, Settings
from raftctl.credentials.certificates import new_authority, new_certificate
from raftctl.errors import CtlError

pytestmark = pytest.mark.slow

FILE = Path("bob-orders.toml")
GOLDEN = Path(__file__).parents[1] / "golden" / "access-1"


@pytest.fixture(autouse=True)
def _exported(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raftctl("cluster new orders 10.0.0.1 10.0.0.2")
    assert "raftctl context export --cert certs/client-bob.crt" in raftctl("cert client bob --role operate").err
    assert f"raftctl context import {FILE}" in raftctl("context export --cert certs/client-bob.crt").out


@pytest.fixture
def colleague(raftctl, tmp_path, monkeypatch):
    """Runs raftctl with another configuration file."""

    def run(line, code=0):
        with monkeypatch.context() as patch:
            patch.setenv("RAFTCTL_CONFIG", str(tmp_path / "bob/config.toml"))
            result, settings = raftctl(line, code=code), Settings(Flags())
            result.files = [path and path.read_bytes() for path in (settings.cacert, settings.cert, settings.key)]
            result.token, result.endpoints = settings.token, settings.endpoints_if_any
        return result

    return run


def test_the_recipient_is_not_sent_to_the_configuration_of_the_sender(raftctl):
    raftctl("--config mine.toml context import", str(FILE))
    exported = raftctl("--config mine.toml context export --cert certs/client-bob.crt --to other.toml")
    assert exported.out.splitlines()[-1] == "  raftctl context import other.toml"


def files_of_bob():
    return [Path("certs", name).read_bytes() for name in ("ca.crt", "client-bob.crt", "client-bob.key")]


def test_one_file_gives_a_colleague_a_context(colleague):
    imported = colleague(f"context import {FILE}")
    assert (imported.files, imported.endpoints) == (files_of_bob(), ("https://10.0.0.1:9101", "https://10.0.0.2:9101"))
    assert {path.stat().st_mode & 0o777 for path in (FILE, Path("bob/credentials/orders/client-bob.key"))} == {0o600}
    assert FILE.read_text().count("BEGIN PRIVATE KEY") == 1


def test_a_later_file_replaces_the_credential(raftctl, colleague):
    colleague(f"context import {FILE}")
    for line in ("token revoke bob", "cert client bob --role read", "context export --cert certs/client-bob.crt"):
        raftctl(line)
    assert colleague(f"context import {FILE}").files == files_of_bob()


def test_a_token_travels_without_the_certificate_of_the_admin(raftctl, colleague):
    raftctl("token create write ci")
    raftctl("context export --token-file ci.token")
    imported = colleague("context import ci-orders.toml")
    assert (imported.token, imported.files[1:]) == (Path("ci.token").read_text().strip(), [None, None])


def test_the_own_credential_is_neither_exported_nor_replaced(raftctl):
    raftctl("context export", code=2)
    before = raftctl.config.read_text()
    [other_name] = raftctl(f"context import {FILE} -o json", code=5).error["hint_commands"]
    assert raftctl.config.read_text() == before
    raftctl("", *other_name[1:])


def test_another_cluster_of_the_same_name_replaces_nothing(raftctl, colleague):
    before = colleague(f"context import {FILE}").files
    raftctl("context remove orders")
    raftctl("cluster new orders 10.9.0.1 --dir other/certs")
    raftctl("context export --cert other/certs/client-admin.crt")
    assert colleague("context import admin-orders.toml", code=5).files == before


def test_only_an_access_file_is_overwritten(raftctl):
    raftctl("context export --cert certs/client-bob.crt --to certs/ca.key", code=5)


@pytest.mark.parametrize(
    "change",
    [
        lambda text: text[: text.index("key =")],
        lambda text: text.replace('"orders"', '"../up"'),
        lambda text: text.replace("access = 1", "access = 2"),
        lambda text: text + '[nodes.1]\nstop = "reboot"\n',
        lambda text: text[: text.index("key =")] + f'key = """{Path("certs/ca.key").read_text()}"""',
    ],
)
def test_a_wrong_file_writes_nothing(colleague, change):
    FILE.write_text(change(FILE.read_text()))
    assert colleague(f"context import {FILE}", code=None).code in {2, 3}
    assert not Path("bob").exists()


def test_any_damage_is_an_error_without_the_key():
    whole, rng = FILE.read_bytes(), random.Random(1)
    secret = Path("certs/client-bob.key").read_text().splitlines()[2]
    for _ in range(200):
        at = rng.randrange(len(whole))
        FILE.write_bytes(whole[:at] + rng.choice([b"", b'"', b"\n", b"\xff", b"="]) + whole[at + rng.choice([1, 2000]) :])
        try:
            read_access(FILE)
        except CtlError as error:
            assert secret not in error.message  # noqa: PT017 (some damage is no error)


@pytest.mark.parametrize("credential", ["--cert certs/client-bob.crt", "--token-file bob.token"])
def test_the_export_of_a_revoked_credential_warns(raftctl, credential):
    raftctl("token create write bob")
    assert "does not admit" not in raftctl(f"context export {credential}").err
    raftctl("token revoke bob")
    assert "does not admit" in raftctl(f"context export {credential}").err


def test_a_stored_file_of_format_1_is_imported(colleague):
    imported = colleague(f"context import {GOLDEN / 'token.toml'}")
    assert (imported.token, imported.endpoints) == ("not-a-secret", ("https://192.0.2.1:9101", "https://192.0.2.2:9101"))
    assert imported.files == [(GOLDEN / "ca.crt").read_bytes(), None, None]


def test_a_stored_file_of_format_1_yields_its_certificate_and_key():
    access = read_access(GOLDEN / "certificate.toml")
    assert (access.name, access.engine, access.token) == ("orders", "etcd", "")
    assert [access.cacert, access.cert] == [(GOLDEN / name).read_text() for name in ("ca.crt", "client-bob.crt")]
    assert access.key == "This text stands for the key,\nwhich was discarded.\n"


@pytest.mark.parametrize("name", ["token.toml", "certificate.toml"])
def test_format_1_is_written_as_it_is_stored(name):
    assert read_access(GOLDEN / name).encoded() == (GOLDEN / name).read_bytes()


@pytest.mark.parametrize("stem", ["certs/ca", "orders-1/node-1"])
def test_the_key_of_a_ca_or_a_node_is_not_exported_under_any_name(raftctl, stem):
    Path("client-eve.pem").write_text(Path(f"{stem}.key").read_text() + Path(f"{stem}.crt").read_text())
    for file in (f"{stem}.crt", "client-eve.pem"):
        raftctl(f"context export --cert {file} --to out.toml", code=5)
    assert not Path("out.toml").exists()


@pytest.mark.parametrize(
    ("engine", "host", "serves", "code"),
    [
        ("raft", "10.0.0.2", True, 5),
        ("raft", "node-9.other", True, 5),
        ("raft", "eve.example.com", True, 0),
        ("etcd", "peer.example.com", True, 5),
        ("etcd", "10.0.0.2", False, 0),
    ],
)
def test_a_node_is_recognised_by_what_its_certificate_can_do(raftctl, engine, host, serves, code):
    raftctl.config.write_text(
        raftctl.config.read_text().replace("[contexts.orders]", f'[contexts.orders]\nengine = "{engine}"')
    )
    Path("eve.pem").write_bytes(b"".join(new_certificate(new_authority("other", 1), [host], serves=serves, days=1)))
    raftctl("context export --cert eve.pem", code=code)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_only_the_key_of_the_client_leaves_a_bundle(raftctl, line_end):
    texts = [Path("certs", name).read_text() for name in ("client-bob.crt", "client-bob.key", "ca.crt", "ca.key")]
    Path("all.pem").write_text("".join(texts), newline=line_end)
    raftctl("context export --cert all.pem")
    assert read_access(Path("all-orders.toml")).key.split() == texts[1].split()


@pytest.mark.parametrize(("options", "code"), [("--cert certs/client-admin.crt", 2), ("--confirm staging", 5)])
def test_a_second_credential_or_another_cluster_is_refused(raftctl, options, code):
    raftctl("token create read ci")
    raftctl(f"context export --token-file ci.token --to out.toml {options}", code=code)
    assert not Path("out.toml").exists()


def test_the_import_of_the_key_of_a_ca_warns(colleague):
    leaked = {"cert": Path("certs/ca.crt").read_text(), "key": Path("certs/ca.key").read_text()}
    FILE.write_bytes(msgspec.structs.replace(read_access(FILE), **leaked).encoded())
    assert "key of a CA" in colleague(f"context import {FILE} --dry-run").err


def test_the_import_of_an_older_certificate_warns(colleague, monkeypatch):
    colleague(f"context import {FILE}")
    assert "older" not in colleague(f"context import {FILE}").err
    monkeypatch.setattr(
        "raftctl.commands.access.context_sharing.certificates_in", lambda _path: [SimpleNamespace(not_before=2**40)]
    )
    assert "older" in colleague(f"context import {FILE}").err


@pytest.mark.parametrize(("version", "is_later"), [("2", True), ("0", False), ("-1", False), ("false", False)])
def test_only_a_higher_format_version_asks_for_an_upgrade(raftctl, tmp_path, version, is_later):
    path = tmp_path / "access.toml"
    path.write_text(f"raftctl-access = {version}\n")
    assert ("later version" in raftctl("context import", str(path), code=3).err) is is_later
