"""etcdctl's variables: what they choose, where the login may go, and what a context keeps of them."""

from __future__ import annotations

from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftctl.config import etcdctl
from raftctl.config.etcdctl_advice import warn_of_missing_password, warn_of_variables
from raftctl.config.file import read_config
from raftctl.config.known_clusters import KnownCluster, remember
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.config.warning import warnings_to
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import environment_for, run_users_command
from raftctl.runbook.etcd.local_driver import LocalMember, MemberProcess
from raftctl.session import Session

FIRST, SECOND = "https://127.0.0.1:1", "https://127.0.0.1:2"
LOGIN = {"ENDPOINTS": FIRST, "USER": "root:plum"}


@pytest.fixture
def shell(raftctl, monkeypatch, tmp_path):
    """Set variables of etcdctl, in a shell without contexts."""

    def export(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(f"ETCDCTL_{name}", value)

    raftctl.config.unlink()
    monkeypatch.chdir(tmp_path)
    return export


def on_etcd(**flags):
    return Settings(Flags(engine=Engine.ETCD, **flags))


def login_of(settings):
    return None if settings.user is None else (settings.user, settings.password)


def warnings_of(settings):
    found = []
    with warnings_to(lambda *lines: found.extend(lines)):
        warn_of_variables(settings)
        warn_of_missing_password(settings)
    return " ".join(found)


def write_context(raftctl, *lines):
    raftctl.config.write_text("\n".join(['current-context = "cp"', "[contexts.cp]", *lines, ""]), "utf-8")


@pytest.mark.parametrize(
    ("variables", "endpoints"),
    [
        ({}, ("http://127.0.0.1:2379",)),
        ({"ENDPOINTS": "", "CACERT": "", "DISCOVERY_SRV": ""}, ("http://127.0.0.1:2379",)),
        ({"CACERT": "ca.crt"}, ("https://127.0.0.1:2379",)),
        ({"ENDPOINTS": "a:1, :2,http://:3"}, ("http://a:1", "http://127.0.0.1:2", "http://127.0.0.1:3")),
        ({"ENDPOINTS": "a:1", "INSECURE_TRANSPORT": "False"}, ("https://a:1",)),
        ({"ENDPOINTS": "a:1", "INSECURE_TRANSPORT": "true"}, ("http://a:1",)),
        ({"ENDPOINTS": "http://a:1", "CACERT": "ca.crt"}, ("http://a:1",)),
    ],
)
def test_the_endpoints_are_those_of_etcdctl(shell, variables, endpoints):
    shell(**variables)
    assert on_etcd().endpoints == endpoints
    assert all(map(etcdctl.connects_to, endpoints))
    assert warnings_of(on_etcd()) == ""


@pytest.mark.parametrize(("variables", "named"), [({"DISCOVERY_SRV": "a"}, "DNS"), ({"ENDPOINTS": "unix:///a"}, "Unix")])
def test_unsupported_endpoints_are_not_replaced_by_the_default(shell, variables, named):
    shell(**variables)
    with pytest.raises(CtlError) as failed:
        _ = on_etcd().endpoints
    assert named in failed.value.message + str(failed.value.hint)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("DISCOVERY_SRV", "a"),
        ("INSECURE_SKIP_TLS_VERIFY", "1"),
        ("AUTH_JWT_TOKEN", "plum"),
        ("USERNAME", "root:plum"),
        ("CA_FILE", "ca.crt"),
        ("DIAL_TIMEOUT", "10"),
        ("USER", "root"),
    ],
)
def test_a_variable_that_is_not_followed_is_named(shell, name, value):
    shell(ENDPOINTS=FIRST, **{name: value})
    assert f"ETCDCTL_{name} " in warnings_of(on_etcd())
    assert "plum" not in warnings_of(on_etcd())
    assert login_of(on_etcd()) is None


@pytest.mark.parametrize(
    ("variables", "flags", "login"),
    [
        (LOGIN, {}, ("root", "plum")),
        ({"USER": "root: 'a:b' ", "PASSWORD": ""}, {}, ("root", " 'a:b' ")),
        ({"USER": "team:ann", "PASSWORD": '"plum"'}, {}, ("team:ann", '"plum"')),
        ({"USER": "root:plum", "PASSWORD": "plum"}, {}, ("root", "plum")),
        ({"PASSWORD": "plum"}, {}, None),
        ({"PASSWORD": "plum"}, {"user": "ann"}, ("ann", "plum")),
        (LOGIN, {"user": "ann:fig"}, ("ann", "fig")),
        (LOGIN, {"endpoint": [f"{FIRST}/"]}, ("root", "plum")),
        ({"USER": "root:plum"}, {"endpoint": [SECOND]}, ("root", "plum")),
    ],
)
def test_the_login_is_that_of_etcdctl(shell, variables, flags, login):
    shell(**variables)
    assert login_of(on_etcd(**flags)) == login


@pytest.mark.parametrize(
    ("variables", "typed"),
    [
        (LOGIN, [SECOND]),
        (LOGIN, [FIRST, SECOND]),
        (LOGIN, [FIRST.replace("https", "http")]),
        (LOGIN | {"DISCOVERY_SRV": "a"}, []),
        ({"USER": "root:plum", "DISCOVERY_SRV": "a"}, [FIRST]),
    ],
)
def test_the_login_goes_to_no_other_endpoint(shell, variables, typed):
    shell(**variables)
    assert login_of(on_etcd(endpoint=typed)) is None
    assert "ETCDCTL_USER" in warnings_of(on_etcd(endpoint=typed))
    with pytest.raises(CtlError, match="needs a password"):
        login_of(on_etcd(endpoint=typed, user="root"))


def test_a_context_is_not_overridden(raftctl, shell):
    write_context(raftctl, f'endpoints = ["{SECOND}"]', 'engine = "etcd"')
    shell(**LOGIN, CACERT="ca.crt", COMMAND_TIMEOUT="1m")
    settings = on_etcd()
    assert (settings.endpoints, settings.user, settings.cacert, settings.request_timeout_s) == ((SECOND,), None, None, 5)
    assert "ETCDCTL_ENDPOINTS" in warnings_of(settings)
    assert warnings_of(on_etcd(context="cp")) == ""


@pytest.mark.parametrize(
    ("variables", "flags", "is_sent"),
    [
        (LOGIN, {}, True),
        (LOGIN | {"USER": "ann:plum"}, {}, False),
        (LOGIN | {"ENDPOINTS": "https://127.0.0.1:3"}, {}, False),
        ({"USER": "root:plum"}, {}, False),
        (LOGIN, {"context": "cp", "endpoint": ["https://127.0.0.1:3"]}, False),
    ],
)
def test_a_context_gets_only_the_password_of_its_own_user_and_cluster(raftctl, shell, variables, flags, is_sent):
    write_context(raftctl, f'endpoints = ["{FIRST}", "{SECOND}"]', 'engine = "etcd"', 'user = "root"')
    shell(**variables)
    assert Settings(Flags(**flags)).password_of_etcdctl == ("plum" if is_sent else None)


@pytest.mark.parametrize(
    ("line", "known", "endpoint"),
    [
        ('sandbox = "dev"', None, FIRST),
        ("", KnownCluster("7", "orders", {}), FIRST),
        ("", KnownCluster("7", "cp", {}, peers={1: ("http://m1:2380",)}), SECOND),
        ("", None, SECOND),
    ],
)
def test_engine_etcd_passes_over_a_current_context_of_raft_engine(raftctl, shell, line, known, endpoint):
    write_context(raftctl, f'endpoints = ["{SECOND}"]', line)
    if known is not None:
        remember("cp", known)
    shell(**LOGIN)
    assert on_etcd().endpoints == (endpoint,)
    assert on_etcd(context="cp").endpoints == Settings(Flags()).endpoints == (SECOND,)


@pytest.mark.parametrize(
    ("variables", "limits_s"),
    [({"DIAL_TIMEOUT": "100ms"}, (5, 1)), ({"DIAL_TIMEOUT": "3s", "COMMAND_TIMEOUT": "1m30s"}, (90, 90))],
)
def test_timeouts_only_lengthen_a_request(shell, variables, limits_s):
    shell(**variables)
    assert (on_etcd().request_timeout_s, on_etcd().poll_timeout_s) == limits_s
    assert on_etcd(request_timeout="2s").request_timeout_s == 2


@given(st.integers(0, 99), st.integers(0, 99), st.integers(0, 999), st.text("0123456789.+-mshnu ", max_size=8))
def test_durations_are_read_in_the_notation_of_go(hours, minutes, ms, noise):
    assert etcdctl.duration_s(f"{hours}h{minutes}.5m{ms}ms") == pytest.approx(3600 * hours + 60 * minutes + 30 + ms / 1000)
    assert etcdctl.duration_s(f"{noise}1") is None
    assert (etcdctl.duration_s(noise) or 0) >= 0


def test_without_a_cluster_the_hint_names_the_variables(raftctl, shell):
    assert "etcd" not in raftctl("status -o json", code=3).error["hint"]
    shell(**LOGIN)
    for line, code in (("status", 3), ("context add cp", 2)):
        hint = raftctl(f"{line} -o json", code=code).error["hint"]
        assert "ETCDCTL_ENDPOINTS" in hint
        assert "--engine etcd" in hint
        assert "plum" not in hint


def test_a_new_context_keeps_what_is_in_effect(raftctl, shell, tmp_path):
    write_context(raftctl, f'endpoints = ["{SECOND}"]', 'engine = "etcd"', 'cert = "other.crt"', 'password-file = "other"')
    shell(ENDPOINTS="127.0.0.1:1", CACERT="ca.crt", USER="root:plum", COMMAND_TIMEOUT="30s")
    added = raftctl("context add new --engine etcd -o json")
    entry = read_config().contexts["new"]
    assert (entry.endpoints, entry.cacert, entry.user) == ((FIRST,), str(tmp_path.resolve() / "ca.crt"), "root")
    assert (entry.cert, entry.password_file, entry.request_timeout) == (None, None, "30s")
    assert "password-file" in added.document["warnings"][0]
    assert login_of(Settings(Flags(context="new"))) == ("root", "plum")


@pytest.mark.parametrize("more", [{}, {"PASSWORD": "plum"}, {"PASSWORD": "fig"}])
@pytest.mark.parametrize("options", ["", "--dry-run", "--password-file file"])
def test_a_new_context_keeps_and_prints_no_password(raftctl, shell, more, options):
    raftctl.config.touch()
    shell(**LOGIN, **more)
    added = raftctl(f"context add new --engine etcd {options}")
    assert "user: root\n" in added.out
    assert not any(secret in added.out + added.err + raftctl.config.read_text() for secret in ("plum", "fig\n"))


@pytest.mark.parametrize("options", ["--user root", "--user root:plum", "--user root --dry-run"])
def test_the_summary_of_a_new_context_has_typed_settings_too(raftctl, shell, options):
    shell(CACERT="ca.crt")
    added = raftctl(f"context add new --engine etcd -e {FIRST} --request-timeout 9s {options}")
    settings = dict(line.strip().split(": ") for line in added.out.splitlines()[1:])
    assert settings == {"endpoints": FIRST, "cacert": mock.ANY, "user": "root", "request-timeout": "9s"}


@pytest.mark.parametrize("options", ["--engine etcd -e http://127.0.0.1:1", f"-e {FIRST}"])
def test_a_new_context_keeps_no_variable_that_has_no_effect_on_it(raftctl, shell, options):
    shell(**LOGIN, CACERT="ca.crt")
    raftctl(f"context add new {options}")
    assert (read_config().contexts["new"].cacert, read_config().contexts["new"].user) == (None, None)


def test_a_new_context_gets_the_default_endpoint_only_beside_variables(raftctl, shell):
    raftctl("context add new --engine etcd", code=2)
    shell(CACERT="ca.crt")
    assert raftctl("context add new --engine etcd -o json").data["endpoints"] == ["https://127.0.0.1:2379"]


def test_a_login_that_began_over_tls_goes_to_no_http_url_of_a_member(shell, monkeypatch):
    shell(ENDPOINTS="127.0.0.1:1", INSECURE_TRANSPORT="false", USER="root:plum")
    monkeypatch.setattr("raftctl.client.etcd.connecting.Channels", channels := mock.Mock())
    Session(Flags(engine=Engine.ETCD)).client.close()
    assert channels.call_args.kwargs["tls"].always


def test_a_member_that_raftctl_starts_gets_no_password(shell, monkeypatch, tmp_path):
    shell(**LOGIN, PASSWORD="plum")
    monkeypatch.setattr("subprocess.Popen", start := mock.Mock())
    LocalMember(MemberProcess(["etcd", "--name", "m1"], str(tmp_path)), FIRST).start("m1=http://m1:2380")
    assert {name for name in start.call_args.kwargs["env"] if name.startswith("ETCDCTL_")} == {"ETCDCTL_ENDPOINTS"}


def test_other_programs_get_no_secret(shell):
    shell(**LOGIN, PASSWORD="plum", USERNAME="root:plum", AUTH_JWT_TOKEN="plum")
    assert {name for name in environment_for("ssh") if name.startswith("ETCDCTL_")} == {"ETCDCTL_ENDPOINTS"}


def run_script(settings, script):
    session = mock.Mock(settings=settings)
    return run_users_command(session, ["sh", "-c", script], "step 1", 120.0, lambda _limit_s: lambda: True, print)


@pytest.mark.parametrize(
    ("flags", "own_password", "inherited"),
    [
        ({"engine": Engine.RAFT, "endpoint": [FIRST]}, "", "root:plum"),
        ({"engine": Engine.ETCD}, "", ""),
        ({"engine": Engine.ETCD, "user": "root"}, "", ""),
        ({"engine": Engine.ETCD, "endpoint": [SECOND]}, "", "root:plum"),
        ({"engine": Engine.ETCD, "user": "ann:pear"}, "", "root:plum"),
        ({"engine": Engine.ETCD}, "plum", "root:plum"),
    ],
)
def test_a_users_command_gets_the_login_unless_raftctl_uses_it(shell, monkeypatch, flags, own_password, inherited):
    shell(**LOGIN)
    monkeypatch.setenv("RAFTCTL_PASSWORD", own_password)
    assert run_script(Settings(Flags(**flags)), 'printf %s "$ETCDCTL_USER$RAFTCTL_PASSWORD"') == inherited


def test_a_failed_etcdctl_is_told_how_to_get_the_login(shell):
    shell(**LOGIN)
    with pytest.raises(CtlError) as caught:
        run_script(on_etcd(), "false etcdctl")
    assert "--password-file" in caught.value.hint
