"""[tls] in node.toml: what it must have, and what a file may not give to any process on the
network.
"""

from __future__ import annotations

import json
import os
import time

import pytest

from raft_engine.__main__ import main
from raft_engine.common.certificates import read_certificates
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import Role
from raft_engine.server.certificate_watch import CertificateWatch
from raft_engine.server.node_config import load_node_config, settings_by_name
from raft_engine.server.node_settings import SETTINGS
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.ids import NodeId
from raftctl.credentials.certificate_folder import CertificateFolder, wanted_node
from tests.certificates import DAY, Authority
from tests.messages import mentions
from tests.server.tls_files import ALLOW, FILES, REACHABLE, TOKENS, load, watch_of, without_delays, write


def test_three_files_are_enough(tmp_path):
    config = load(tmp_path, FILES)
    assert config.tls.cert == tmp_path / "node-1.crt"
    assert (config.tls.domain, config.tls.mode, config.tls.refuse) == ("demo", "require", frozenset())
    assert config.advertise.management == "https://127.0.0.1:9101"
    assert load(tmp_path, ALLOW).advertise.management == "http://127.0.0.1:9101"
    assert load(tmp_path, "").tls is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('[tls]\ncert = "x"', "tls.key is missing"),
        (FILES + 'mode = "prefer"', "tls.mode must be 'require' or 'allow', not 'prefer'"),
        (FILES + 'domain = "a b"', "tls.domain must be a DNS name"),
        (FILES + 'refuse = ["12"]', "tls.refuse: '12' is not sha256: and 64 hex digits"),
        (FILES + "certificate = 1", "tls.certificate is not a setting"),
    ],
)
def test_a_wrong_setting_is_named(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        load(tmp_path, text)


def test_a_cluster_whose_name_is_no_domain_needs_one(tmp_path):
    with pytest.raises(ConfigError, match=r"tls\.domain is missing"):
        load(tmp_path, FILES, cluster="my cluster")
    assert load(tmp_path, FILES + 'domain = "Mine"\n', cluster="my cluster").tls.domain == "mine"


def test_a_fingerprint_may_be_written_as_openssl_prints_it(tmp_path):
    written = "SHA256 Fingerprint=" + ":".join(["AB"] * 32)
    assert load(tmp_path, f'{FILES}refuse = ["{written}"]').tls.refuse == {"sha256:" + "ab" * 32}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "insecure_allow_plaintext"),
        (f"{ALLOW}[security]\n{TOKENS}", "insecure_allow_plaintext"),
        (FILES, "insecure_allow_anyone"),
        ("[security]\ninsecure_allow_plaintext = true\n", "insecure_allow_anyone"),
        ("[security]\ninsecure_allow_anyone = true\n", "insecure_allow_plaintext"),
        (f"{FILES}[security]\ninsecure_allow_plaintext = true\n", "insecure_allow_anyone"),
    ],
)
def test_a_reachable_address_needs_tls_and_a_credential(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        load(tmp_path, text, REACHABLE)
    assert load(tmp_path, text).alarms == ()


@pytest.mark.parametrize(
    ("text", "codes"),
    [
        (f"{FILES}[security]\n{TOKENS}", []),
        (f"{FILES}[security]\ninsecure_allow_anyone = true\n", ["insecure_anyone"]),
        (f"{ALLOW}[security]\n{TOKENS}insecure_allow_plaintext = true\n", ["insecure_plaintext"]),
        (
            "[security]\ninsecure_allow_plaintext = true\ninsecure_allow_anyone = true\n",
            ["insecure_plaintext", "insecure_anyone"],
        ),
    ],
)
def test_what_is_accepted_by_name_starts_with_an_alarm(tmp_path, text, codes):
    assert [alarm.code for alarm in load(tmp_path, text, REACHABLE).alarms] == codes


def test_tokens_do_not_protect_the_port_for_nodes_and_the_alarm_says_so(tmp_path):
    (alarm,) = load(tmp_path, f"[security]\n{TOKENS}insecure_allow_plaintext = true\n", REACHABLE).alarms
    assert "reaches the raft port can read and change all data, whatever the tokens are" in alarm.detail


# --- certificates of clients ---


def test_the_role_of_a_certificate_is_in_the_tokens_file(tmp_path):
    authority = Authority(tmp_path)
    security = load(tmp_path, f"{FILES}[security]\n{TOKENS}").security

    def role_of(name: str, **how) -> Role | None:
        cert, _ = authority.issue("client", name, **how)
        return (found := security.token_of_certificate(read_certificates(cert.read_bytes())[0])) and found.role

    assert role_of("client-bot.demo") is Role.OPERATE
    assert role_of("client-eve.demo") is None
    assert role_of("node-2.demo") is Role.MONITOR
    assert role_of("client-bot.demo", begins=-9 * DAY, ends=-DAY) is None


# --- the files of a running node ---


@pytest.mark.parametrize(
    ("how", "codes"),
    [
        ({}, []),
        ({"begins": -330 * DAY, "ends": 29 * DAY}, ["certificate_expires"]),
        ({"begins": -6 * DAY, "ends": 3 * DAY}, []),
        ({"begins": -7 * DAY, "ends": 1 * DAY}, ["certificate_expires"]),
        ({"begins": -7 * DAY, "ends": -1 * DAY}, ["certificate_expired"]),
        ({"begins": DAY}, ["certificate_not_yet_valid"]),
    ],
)
def test_an_alarm_comes_in_time(tmp_path, how, codes):
    Authority(tmp_path).node(1, **how)
    assert [alarm.code for alarm in watch_of(tmp_path).alarms] == codes
    assert [alarm.code for alarm in watch_of(tmp_path, ALLOW).alarms] == ["tls_not_required", *codes]


def test_dates_that_do_not_matter_are_an_alarm_so_that_they_are_not_forgotten(tmp_path):
    Authority(tmp_path).node(1)
    alarms = watch_of(tmp_path, FILES + "accept_expired = true\n").alarms
    assert ["expired_accepted"] == [alarm.code for alarm in alarms]


@pytest.mark.slow
async def test_new_files_are_used_and_wrong_ones_are_not(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    authority.node(1)
    watch = watch_of(tmp_path)
    first = watch._tls.loaded
    await watch.check()
    assert watch._tls.loaded is first
    authority.node(1)
    await watch.check()
    second = watch._tls.loaded
    assert second is not first
    (tmp_path / "node-1.key").write_text("nothing")
    await watch.check()
    assert (watch.alarms, watch._tls.loaded) == ((), second), "the other file may follow"
    without_delays(monkeypatch)
    await watch.check()
    assert [alarm.code for alarm in watch.alarms] == ["certificates_not_loaded"]
    assert "no private key" in watch.alarms[0].detail
    authority.node(1)
    await watch.check()
    assert watch.alarms == ()


async def test_other_settings_that_cannot_be_used_stay_an_alarm(tmp_path):
    Authority(tmp_path).node(1)
    watch = watch_of(tmp_path)
    present = watch._tls.loaded
    assert not await watch.use(load(tmp_path, FILES.replace("node-1.crt", "node-9.crt")).tls)
    await watch.check()
    assert ["certificates_not_loaded"] == [alarm.code for alarm in watch.alarms]
    assert watch._tls.loaded is present
    assert await watch.use(None)
    assert (watch.alarms, watch._tls.loaded) == ((), None)


@pytest.mark.slow
def test_check_config_says_what_strangers_could_do_and_tries_the_certificates(tmp_path, capsys):
    assert main(["check-config", "--config", str(write(tmp_path, ""))]) == 0
    assert (
        "a process of this machine that reaches listen.raft (127.0.0.1:9201) can read and change" in capsys.readouterr().out
    )
    path = write(tmp_path, f"{FILES}[security]\n{TOKENS}")
    assert main(["check-config", "--config", str(path)]) == 3
    assert mentions(capsys.readouterr().err, "node-1.crt", "No such file")
    Authority(tmp_path).node(1)
    assert main(["check-config", "--config", str(path)]) == 0
    output = capsys.readouterr()
    assert "ok: listen.raft (127.0.0.1:9201) admits only nodes" in output.out
    assert "without credentials" not in output.out
    assert all(" is in use; " in line for line in output.err.splitlines())  # a node may run on this machine
    path = write(tmp_path, f'{FILES}[security]\n{TOKENS}[advertise]\nmanagement = "https://raft.example:9101"\n')
    assert main(["check-config", "--config", str(path)]) == 0
    assert "does not name raft.example, only node-1.demo, localhost" in capsys.readouterr().err


def test_the_command_for_an_authority_that_ends_renews_the_authority(tmp_path, monkeypatch):
    folder = CertificateFolder(tmp_path)
    folder.make_authority("demo")
    folder.issue([wanted_node(1, ["127.0.0.1"])])
    watch = watch_of(tmp_path)
    then = time.time() + 3640 * 86400
    monkeypatch.setattr(time, "time", lambda: then)
    hints = {alarm.detail.partition(" in ")[0]: alarm.hint for alarm in watch.alarms}
    assert hints["the certificate"].startswith("raftctl cert node 1 --renew")
    assert next(hint for what, hint in hints.items() if what.startswith("the CA")).startswith("raftctl cert ca --renew")


def test_a_certificate_of_another_authority_is_renewed_there(tmp_path, monkeypatch):
    Authority(tmp_path, "Example Ltd").node(1)
    watch = watch_of(tmp_path)
    then = time.time() + 3640 * 86400
    monkeypatch.setattr(time, "time", lambda: then)
    assert all(alarm.hint.startswith("renew it with its issuer") for alarm in watch.alarms)


def test_a_node_that_refuses_its_own_certificate_says_so(tmp_path):
    files = Authority(tmp_path).node(1)
    (own,) = read_certificates(files[0].read_bytes())
    (alarm,) = watch_of(tmp_path, f'{FILES}refuse = ["{own.fingerprint}"]\n').alarms
    assert ("own_certificate_refused", True) == (alarm.code, "cert node 1 --renew" in alarm.hint)


def test_a_file_that_every_user_can_write_is_an_alarm(tmp_path):
    path = write(tmp_path, "")
    path.chmod(0o666)
    (alarm,) = load_node_config(path).alarms
    assert ("settings_exposed", f"chmod o-w {path}") == (alarm.code, alarm.hint)


def test_the_certificate_of_the_node_is_no_authority(tmp_path):
    cert, _key = Authority(tmp_path).node(1)
    (tmp_path / "ca.crt").write_bytes(cert.read_bytes())
    with pytest.raises(ConfigError, match=r"ca\.crt holds the certificate of this node instead of a CA; set tls\.ca"):
        watch_of(tmp_path)


def test_the_example_of_an_address_has_the_scheme_of_the_endpoint(tmp_path):
    with pytest.raises(ConfigError, match='management = "https://THIS-HOST:9101"'):
        load(tmp_path, f"{FILES}[security]\n{TOKENS}", "0.0.0.0")


def test_an_intermediate_that_ends_first_raises_the_alarm(tmp_path):
    issuing = Authority(tmp_path / "issuing", "Issuing", issuer=Authority(tmp_path), begins=-90 * DAY, ends=2 * DAY)
    cert, key = issuing.node(1)
    (tmp_path / cert.name).write_bytes(cert.read_bytes() + issuing.pem)
    key.rename(tmp_path / key.name)
    (alarm,) = watch_of(tmp_path).alarms
    assert alarm.code == "certificate_expires"
    assert alarm.detail.startswith(f"the intermediate certificate CN=Issuing in {tmp_path / cert.name} expires on")


def test_the_expired_predecessor_of_the_authority_raises_no_alarm(tmp_path):
    old = Authority(tmp_path / "old", begins=-90 * DAY, ends=-DAY)
    new = Authority(tmp_path, key_of=old)
    new.node(1)
    new.file.write_bytes(old.pem + new.pem)
    assert watch_of(tmp_path).alarms == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("replace", "why"),
    [
        (lambda ca: ca.node(1, begins=-9 * DAY, ends=-DAY), "node-1.crt expired on"),
        (lambda ca: ca.node(1, begins=DAY), "node-1.crt is not valid before"),
        (lambda ca: Authority(ca.folder, key_of=ca, begins=-9 * DAY, ends=-DAY), "ca.crt expired on"),
        (lambda ca: ca.issue("node-1", "node-1.demo"), "does not name 127.0.0.1"),
    ],
)
@pytest.mark.parametrize("text", [FILES, FILES + "accept_expired = true\n"], ids=["strict", "accept_expired"])
async def test_a_reload_keeps_the_certificate_that_works(tmp_path, replace, why, text):
    authority = Authority(tmp_path)
    authority.node(1)
    watch = watch_of(tmp_path, text)
    present = watch._tls.loaded
    replace(authority)
    await watch.check()
    assert not await watch.use(present.settings)
    assert watch._tls.loaded is present
    assert ("certificates_not_loaded", True) == (watch.alarms[0].code, why in watch.alarms[0].detail)


async def test_a_reload_does_not_return_to_a_refused_certificate(tmp_path):
    authority = Authority(tmp_path)
    stolen = {path: path.read_bytes() for path in authority.node(1)}
    (refused,) = read_certificates(stolen[tmp_path / "node-1.crt"])
    authority.node(1)
    watch = watch_of(tmp_path, f'{FILES}refuse = ["{refused.fingerprint}"]\n')
    for path, data in stolen.items():
        path.write_bytes(data)
    await watch.check()
    assert watch._tls.loaded.own.chain[0] != refused


@pytest.mark.slow
async def test_a_future_certificate_is_used_when_it_becomes_valid(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    authority.node(1)
    watch = watch_of(tmp_path)
    (future,) = read_certificates(authority.node(1, begins=DAY)[0].read_bytes())
    without_delays(monkeypatch)
    await watch.check()
    assert [alarm.code for alarm in watch.alarms] == ["certificates_not_loaded"]
    monkeypatch.setattr(time, "time", lambda: future.not_before)
    await watch.check()
    assert (watch._tls.loaded.own.chain, watch.alarms) == ((future,), ())


async def test_giving_up_the_switch_to_tls_ends_its_alarm(tmp_path):
    cert, _ = Authority(tmp_path).node(1)
    config = load(tmp_path, FILES)
    watch = CertificateWatch(NodeTls(None), NodeId(1), config.advertise.management)
    cert.unlink()
    assert not await watch.use(config.tls)
    assert [alarm.code for alarm in watch.alarms] == ["certificates_not_loaded"]
    assert await watch.use(None)
    assert watch.alarms == ()


@pytest.mark.slow
async def test_a_stalled_file_raises_an_alarm_and_blocks_nothing(tmp_path, monkeypatch):
    cert, _ = Authority(tmp_path).node(1)
    watch = watch_of(tmp_path)
    present = watch._tls.loaded
    cert.unlink()
    os.mkfifo(cert)
    monkeypatch.setattr("raft_engine.server.file_watch.STALLED_AFTER_S", 0.2)
    try:
        assert not await watch.use(present.settings)
    finally:
        os.close(os.open(cert, os.O_RDWR))
    assert watch._tls.loaded is present
    assert "not responded" in watch.alarms[0].detail


@pytest.mark.parametrize(("host", "warns"), [("raft-0.raft", True), ("raft-0.raft.prod", False), ("a.b.raft.prod", True)])
def test_check_config_judges_wildcards_as_clients_do(tmp_path, capsys, host, warns):
    Authority(tmp_path).node(1, "demo", "*.raft", "*.raft.prod")
    path = write(tmp_path, f'{FILES}[advertise]\nmanagement = "https://{host}:9101"\n')
    assert main(["check-config", "--config", str(path)]) == 0
    said = capsys.readouterr().err
    assert (warns, host == "raft-0.raft") == (f"does not name {host}" in said, "needs two labels" in said)


@pytest.mark.parametrize(("text", "scheme"), [(FILES, "https"), (ALLOW, "http")], ids=["require", "allow"])
def test_a_node_that_requires_tls_advertises_https(tmp_path, text, scheme):
    config = load(tmp_path, f'{text}[advertise]\nmanagement = "http://n1:9101"\n')
    assert config.advertise.management == f"{scheme}://n1:9101"


def test_every_setting_is_reported_by_its_name(tmp_path):
    config = load(tmp_path, f"{FILES}[security]\n{TOKENS}trusted_proxies = ['10.0.0.0/24']\n")
    reported = json.loads(json.dumps(settings_by_name(config)))
    assert {name for name in SETTINGS if not name.startswith(("bootstrap.", "security.insecure_"))} < reported.keys()
    assert (reported["security.trusted_proxies"], reported["raft.heartbeat_interval_ms"]) == (["10.0.0.0/24"], 50)
