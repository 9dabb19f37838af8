"""Commands for credentials change the cluster that the command line names, from any directory."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import pytest

from raftctl.config.known_clusters import KnownCluster, remember

pytestmark = pytest.mark.slow

CHANGES = [
    "token revoke shop",
    "token create read bob",
    "cert client bob --role read",
    "cert node 7=10.0.0.7",
    "cert renew",
    "cert ca --renew",
    "cert ca --renew --domain orders",
]


@pytest.fixture(autouse=True)
def changed(raftctl, tmp_path, monkeypatch):
    """Returns the clusters whose files have changed. The context and the directory in use are staging's."""

    def files(name):
        return {path: path.read_bytes() for path in (tmp_path / name).glob("*/*")}

    before = {}
    for number, name in enumerate(["orders", "staging"], 1):
        (tmp_path / name).mkdir()
        monkeypatch.chdir(tmp_path / name)
        raftctl(f"cluster new {name} 127.0.0.1:910{number}")
        raftctl("token create write shop")
        before[name] = files(name)
    return lambda: [name for name in before if files(name) != before[name]]


def add_context(raftctl, name, *lines):
    table = [f"[contexts.{name}]", 'endpoints = ["127.0.0.1:9109"]', *lines, ""]
    raftctl.config.write_text("\n".join([raftctl.config.read_text(), *table]))


@pytest.mark.parametrize("line", CHANGES)
def test_the_named_context_is_changed(raftctl, changed, line):
    raftctl(f"-c orders {line} --confirm orders")
    assert changed() == ["orders"]


@pytest.mark.parametrize("options", ["--confirm orders", "-c orders --confirm staging", "-c orders --dir certs", "-c ordrs"])
def test_options_that_contradict_the_directory_change_nothing(raftctl, changed, options):
    for line in CHANGES:
        raftctl(f"{line} {options}", code=5)
    assert changed() == []


def test_an_endpoint_names_a_cluster(raftctl, changed):
    raftctl("token revoke shop -e 127.0.0.1:9109", code=5)
    raftctl("token revoke shop -e 127.0.0.1:9101")
    assert changed() == ["orders"]


@pytest.mark.parametrize(("options", "meant"), [("", "orders"), ("--dir certs", "staging"), ("-c staging", "staging")])
def test_a_command_and_its_advice_prefer_options_to_the_variable(raftctl, changed, monkeypatch, options, meant):
    monkeypatch.setenv("RAFTCTL_CONTEXT", "orders")
    printed = raftctl(f"token create write shop --to new.token {options}").err.splitlines()
    [revoke] = [shlex.split(line)[1:] for line in printed if "token revoke" in line]
    assert [raftctl("-o json", *revoke).data["cluster"]] == changed() == [meant]


def test_the_directory_here_is_preferred_to_the_current_context_with_a_warning(raftctl, changed, monkeypatch):
    monkeypatch.chdir("../orders")
    assert "staging/certs" in raftctl("token revoke shop").err
    assert changed() == ["orders"]


def test_elsewhere_the_current_context_is_used_but_not_for_a_new_cluster(raftctl, changed, monkeypatch):
    monkeypatch.chdir("..")
    for line in ("token create admin eve", "cert ca --domain third --dry-run", "cluster new third localhost --dry-run"):
        raftctl(line)
    assert changed() == []
    raftctl("token revoke shop")
    assert changed() == ["staging"]


def test_a_copy_of_the_ca_identifies_the_directory_but_is_not_one(raftctl, changed, tmp_path, monkeypatch):
    add_context(raftctl, "copy", f'cacert = "{tmp_path}/orders/orders-1/ca.crt"')
    remember("copy", KnownCluster("1" * 32, "staging", {}))  # the same name proves nothing
    raftctl("-c copy token revoke shop", code=5)
    monkeypatch.chdir("../orders")
    raftctl("-c copy token revoke shop")
    assert "shop" not in Path("certs/tokens").read_text()
    assert changed() == ["orders"]


def test_a_revocation_needs_no_key_of_the_ca(raftctl):
    Path("../orders/certs/ca.key").unlink()
    assert raftctl("-c orders token revoke shop -o json").data["cluster"] == "orders"


def test_without_tls_the_own_token_identifies_the_directory(raftctl, tmp_path):
    shutil.rmtree("certs")
    raftctl("token create admin ann --dir certs")
    add_context(raftctl, "here", f'token-file = "{tmp_path}/staging/ann.token"')
    add_context(raftctl, "there", f'token-file = "{tmp_path}/orders/shop.token"')
    raftctl("-c there token create read a", code=5)
    raftctl("-c there token create read a --dir certs")
    raftctl("-c here token revoke a")


def test_a_context_with_an_invalid_endpoint_does_not_hide_the_owner_of_the_directory(raftctl, changed, tmp_path):
    cacert = f'cacert = "{tmp_path}/staging/certs/ca.crt"'
    raftctl.config.write_text(
        f'[contexts.mistyped]\nendpoints = ["127.0.0.1:91020"]\n{cacert}\n'
        f'[contexts.staging]\nendpoints = ["127.0.0.1:9102"]\n{cacert}\n'
    )
    add_context(raftctl, "plain")
    error = raftctl("-c plain token revoke shop -o json", code=5).error
    assert (error["code"], changed()) == ("other_cluster", [])


def test_confirm_takes_the_name_that_the_nodes_reported(raftctl):
    remember("orders", KnownCluster("1" * 32, "shop.eu", {}))
    raftctl("-c orders token revoke shop --confirm shop", code=5)
    raftctl("-c orders token revoke shop --confirm shop.eu")


def test_the_ca_of_etcd_is_left_alone(raftctl, changed, tmp_path):
    add_context(raftctl, "kube", 'engine = "etcd"', f'cacert = "{tmp_path}/orders/certs/ca.crt"')
    assert raftctl("-c kube cert ca --renew", code=None).code
    assert changed() == []


def test_a_script_may_name_its_context_before_it_adds_it(raftctl, changed, monkeypatch):
    monkeypatch.chdir("..")
    monkeypatch.setenv("RAFTCTL_CONTEXT", "prod")
    raftctl("cert ca --domain third")
    assert "warning" in raftctl("cert node 1=127.0.0.1").err
    assert changed() == []


def test_the_variable_does_not_pass_over_the_directory_here_silently(raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_CONTEXT", "orders")
    assert "RAFTCTL_CONTEXT" in raftctl("token create admin ci").err
