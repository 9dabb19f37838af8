"""Files, variables and options as people save and type them: what is unambiguous is taken, else the
error names place and remedy.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftctl.session import Session
from tests.ports import free_sandbox_port
from tests.raftctl.saved_files import as_saved

CONTEXT = """current-context = "orders"
[contexts.orders]   # Köln
endpoints = ["http://127.0.0.1:9101"]
"""
RUNBOOK = 'name = "night"\nabout = "für alle"\n[[steps]]\ndo = "heartbeat"\n'


WAYS = sorted(as_saved(""))


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_configuration_is_read_however_it_was_saved(raftctl, way):
    raftctl.config.write_bytes(as_saved(CONTEXT)[way])
    assert "orders\n" == raftctl("context list -o name").out
    raftctl.config.write_bytes(as_saved(CONTEXT + 'output = "json"\n')[way])
    assert "version" == raftctl("version").document["kind"]


@pytest.mark.parametrize("way", WAYS)
def test_a_runbook_is_read_however_it_was_saved(raftctl, tmp_path, way):
    (tmp_path / "night.toml").write_bytes(as_saved(RUNBOOK)[way])
    assert raftctl("runbook validate -o json", str(tmp_path / "night.toml")).data["name"] == "night"


@pytest.mark.parametrize("time", ["90", "1.5", '"1m30s"', '"10 min"'])
def test_a_time_limit_in_a_runbook_is_taken_as_people_write_it(raftctl, tmp_path, time):
    text = f"{RUNBOOK}time-limit = {time}\n[parameters.count]\ndefault = 3\n"
    (tmp_path / "night.toml").write_text(text, "utf-8")
    assert "--set count=3" in raftctl("runbook show", str(tmp_path / "night.toml")).out


def test_a_runbook_is_read_from_standard_input_and_from_below_home(raftctl, monkeypatch, tmp_path):
    (tmp_path / "night.toml").write_text(RUNBOOK, "utf-8")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert raftctl("runbook validate ~/night.toml -o json").data["name"] == "night"
    monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(RUNBOOK.encode())))
    assert raftctl("runbook validate - -o json").data["name"] == "night"


@pytest.mark.parametrize("way", WAYS)
def test_a_token_is_read_however_it_was_saved(cluster, raftctl, tmp_path, way):
    (tmp_path / "token").write_bytes(as_saved("s3cret\n")[way])
    raftctl("status --token-file", str(tmp_path / "token"))
    assert {"Bearer s3cret"} == {headers["authorization"] for headers in cluster.headers}


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
@pytest.mark.parametrize("line", ["status --token-file", "runbook validate", "kv import --yes", "status --cacert"])
def test_a_file_in_utf_16_is_named_with_the_remedy(cluster, raftctl, tmp_path, line, encoding):
    (tmp_path / "wide").write_text("-----BEGIN CERTIFICATE-----\n", encoding)
    stderr = raftctl(line, str(tmp_path / "wide"), code=2 if "import" in line else 3).err
    assert str(tmp_path / "wide") in stderr
    assert "as UTF-8" in stderr


def test_text_in_an_old_code_page_is_named_with_line_and_remedy(raftctl, tmp_path):
    raftctl.config.write_bytes(CONTEXT.encode("latin-1"))
    stderr = raftctl("context list", code=3).err
    assert f"{raftctl.config}, line 2, character 24: byte 0xf6 is not UTF-8" in stderr
    assert "hint: save the file as UTF-8" in stderr
    (tmp_path / "night.toml").write_bytes(RUNBOOK.encode("latin-1"))
    assert "line 2, character 11" in raftctl("runbook validate", str(tmp_path / "night.toml"), code=3).err


def test_what_a_word_processor_changed_is_named(raftctl):
    raftctl.config.write_text(CONTEXT.replace('"', "\u201c"), "utf-8")
    assert "has typographic quotes in line 1" in raftctl("context list", code=3).err


# -- paths -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("written", ["~/token", "$HOME/token", "${HOME}/token ", "token"])
@pytest.mark.parametrize("place", ["context", "variable", "option"])
def test_a_path_means_what_a_shell_makes_of_it(cluster, raftctl, monkeypatch, tmp_path, place, written):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "token").write_text("s3cret")
    line = ["status"]
    if place == "context":
        raftctl.config.write_text(raftctl.config.read_text("utf-8") + f'token-file = "{written}"\n', "utf-8")
    elif place == "variable":
        monkeypatch.setenv("RAFTCTL_TOKEN_FILE", written)
    else:
        line += ["--token-file", written]
    raftctl(*line)
    assert "Bearer s3cret" == cluster.headers[0]["authorization"]


def test_the_paths_of_raftctl_itself_may_begin_at_home(raftctl, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAFTCTL_CONFIG", "~/config.toml")
    assert str(raftctl.config) == raftctl("config path").out.strip()
    monkeypatch.setenv("RAFTCTL_CONFIG", "$NO_SUCH_PLACE/config.toml")
    assert "RAFTCTL_CONFIG: " in raftctl("config path", code=3).err


def test_without_a_home_nothing_is_read_and_the_error_names_the_unwritable_path(cluster, raftctl, monkeypatch, tmp_path):
    def unknown_user(_):
        raise KeyError("uid not found")

    for name in ("HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME", "RAFTCTL_CONFIG", "RAFTCTL_STATE", "RAFTCTL_DEV_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", unknown_user)
    monkeypatch.chdir(tmp_path)
    for line in ("version", "context list", "runs list", "runbook list", "-e http://127.0.0.1:9101 status"):
        raftctl(line)
    assert "hint: set HOME or RAFTCTL_CONFIG" in raftctl("context add a -e http://a", code=3).err
    assert "RAFTCTL_STATE" in raftctl("-e http://127.0.0.1:9101 rolling-restart --yes", code=3).err
    assert "no local cluster" in raftctl(f"dev up --base-port {free_sandbox_port()}", code=3).err
    assert not (tmp_path / "~").exists()


# -- times, lists, words ---------------------------------------------------------------------------


@pytest.fixture
def sessions(monkeypatch):
    """The session of each command that has run."""
    closed, close = [], Session.close
    monkeypatch.setattr(Session, "close", lambda session: closed.append(session) or close(session))
    return closed


@pytest.mark.parametrize(
    ("time", "seconds"),
    [("300", 300), ("300s", 300), ("5m", 300), ("5 min", 300), ("0.5 h", 1800), ("1h30m", 5400), ("5 Minutes", 300)],
)
def test_a_time_is_taken_as_people_write_it(cluster, raftctl, monkeypatch, sessions, time, seconds):
    raftctl("health", f"--timeout={time}")
    assert sessions[-1].timeout_s == seconds
    monkeypatch.setenv("RAFTCTL_TIMEOUT", time)
    raftctl("health")
    assert sessions[-1].timeout_s == seconds


@pytest.mark.parametrize(
    ("line", "attribute", "value"),
    [
        ("timeout = 300", "timeout_s", 300),
        ("timeout = 2.5", "timeout_s", 2.5),
        ('timeout = "5 min"', "timeout_s", 300),
        ("request_timeout = 3", "settings.request_timeout_s", 3),
        ('output = "Wide"', "settings.output.value", "wide"),
        ("nodes = {}", "has_timeout", False),
    ],
)
def test_values_of_a_context_are_taken_as_people_write_them(cluster, raftctl, sessions, line, attribute, value):
    raftctl.config.write_text(f"{raftctl.config.read_text('utf-8')}{line}\n", "utf-8")
    raftctl("health")
    assert attrgetter(attribute)(sessions[-1]) == value


@pytest.mark.parametrize("route", ["/v1/status", "/v1/kv/a/b", "/livez", "/metrics", "/"])
def test_an_endpoint_may_be_copied_from_a_request(cluster, raftctl, route):
    raftctl("health -e", f"http://127.0.0.1:9101{route}")
    assert "context add" not in raftctl("context add copied -e", f"https://proxy/orders{route}").err
    assert ["https://proxy/orders"] == raftctl("context show copied -o json").data["endpoints"]


def test_a_port_alone_is_no_endpoint(cluster, raftctl):
    assert "http://127.0.0.1:9101" in raftctl("health -e 9101", code=2).err
    assert [] == cluster.requests


@pytest.mark.parametrize("text", ["http://127.0.0.1:9101,http://127.0.0.1:9102", "127.0.0.1:9101, HTTP://127.0.0.1:9102"])
def test_several_endpoints_may_stand_in_one_text(cluster, raftctl, monkeypatch, text):
    shown = [f"http://127.0.0.1:{port}" for port in (9101, 9102)]
    raftctl("context add typed -e", text)
    assert shown == raftctl("context show typed -o json").data["endpoints"]
    raftctl.config.write_text(f'current-context = "one"\n[contexts.one]\nendpoints = "{text}"\n', "utf-8")
    raftctl("health")
    monkeypatch.setenv("RAFTCTL_ENDPOINT", text)
    raftctl("health")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("timeout = true", "contexts.demo.timeout: expected `str | null`, got `bool`"),
        ('output = "yaml"', "contexts.demo.output: 'yaml' is not one of table, wide, json, jsonl, name"),
        ("output = 3", "contexts.demo.output: expected"),
        ('request-timeout = "0"', "contexts.demo.request-timeout: 0 "),
        ('endpoint = "http://a"', "contexts.demo.endpoint is not a setting"),
        ('nodes = {1 = {driver = "telnet"}}', "contexts.demo.nodes.1.driver is 'telnet'"),
        ('nodes = {n1 = {driver = "http"}}', "contexts.demo.nodes.n1: "),
        ('nodes = {1 = {time-limit = "soon"}}', "contexts.demo.nodes.1.time-limit: 'soon'"),
        ('token-file = "$NO_SUCH_PLACE/t"', "contexts.demo.token-file: "),
    ],
)
def test_a_wrong_value_of_a_context_is_named_before_anything_is_sent(cluster, raftctl, line, message):
    raftctl.config.write_text(f"{raftctl.config.read_text('utf-8')}{line}\n", "utf-8")
    shown = raftctl("kv put key value", code=3).err
    assert f"error: {raftctl.config}: {message}" in shown
    assert [] == cluster.requests


@pytest.mark.parametrize(
    ("name", "value"), [("OUTPUT", "yaml"), ("COLOR", "green"), ("TIMEOUT", "soon"), ("REQUEST_TIMEOUT", "0")]
)
def test_a_wrong_variable_is_named_before_anything_is_sent(cluster, raftctl, monkeypatch, name, value):
    monkeypatch.setenv(f"RAFTCTL_{name}", value)
    assert f"error: RAFTCTL_{name}: " in raftctl("kv put key value", code=3).err
    assert [] == cluster.requests


def test_an_output_is_taken_in_capitals(cluster, raftctl, monkeypatch):
    assert "version" == raftctl("version -o JSON").document["kind"]
    monkeypatch.setenv("RAFTCTL_OUTPUT", "Json")
    assert "version" == raftctl("version").document["kind"]


@pytest.mark.parametrize(
    ("name", "value"), [("ENDPOINT", '"http://127.0.0.1:9101;http://127.0.0.1:9102"'), ("TOKEN", "'s3cret'")]
)
def test_quotes_around_a_variable_are_those_of_an_env_file(cluster, raftctl, monkeypatch, name, value):
    monkeypatch.setenv(f"RAFTCTL_{name}", value)
    raftctl("health")
    assert cluster.headers[0].get("authorization", "Bearer s3cret") == "Bearer s3cret"


@pytest.mark.parametrize(
    "member",
    [
        "4=127.0.0.1:9204, http://127.0.0.1:9104",
        "4 = 127.0.0.1:9204,127.0.0.1:9104",
        "4=127.0.0.1:9204,HTTP://127.0.0.1:9104/",
    ],
)
def test_a_member_is_taken_as_people_type_it(cluster, raftctl, member):
    raftctl("member add --yes", member)
    assert {"id": 4, "raft": "127.0.0.1:9204", "management": "http://127.0.0.1:9104"}.items() <= cluster.mutations[0][
        3
    ].items()


@pytest.mark.parametrize(
    "member", ["4", "4=127.0.0.1:9204", "4=127.0.0.1,http://127.0.0.1:9104", "n4=127.0.0.1:9204,http://a"]
)
def test_what_is_no_member_is_2(cluster, raftctl, member):
    assert "or ID=RAFT,URL" in raftctl("member add --yes", member, code=2).err
    assert [] == cluster.requests


@pytest.mark.parametrize("name", ["CONTEXT", "ENDPOINT", "TOKEN", "TOKEN_FILE", "TIMEOUT", "OUTPUT", "COLOR", "CACERT"])
def test_an_empty_variable_is_none(cluster, raftctl, monkeypatch, name):
    without_variable = raftctl("health").out
    monkeypatch.setenv(f"RAFTCTL_{name}", "")
    assert raftctl("health").out == without_variable


def test_an_empty_current_context_is_none(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text("utf-8").replace('current-context = "demo"', 'current-context = ""'))
    raftctl("health -e http://127.0.0.1:9101")
    assert "context ''" not in raftctl("health", code=None).err


@pytest.mark.parametrize(("value", "asks"), [("0", True), ("false", True), ("no", True), ("1", False), ("yes", False)])
def test_a_switch_among_the_variables_can_be_off(cluster, raftctl, monkeypatch, value, asks):
    monkeypatch.setenv("RAFTCTL_NO_INPUT", value)
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: "n\n"))
    monkeypatch.setattr("sys.stderr.isatty", lambda: True, raising=False)
    stderr = raftctl("transfer-leader --to 2", code=20 if asks else 2).err
    assert ("not confirmed" in stderr) is asks


# -- secrets ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("token", ["s3cret\nother", "s3cret other", "s3cr\u00e9t", "\x1bs3cret"])
@pytest.mark.parametrize("place", ["variable", "file", "stdin"])
def test_what_is_no_token_is_neither_sent_nor_shown(cluster, raftctl, monkeypatch, tmp_path, place, token):
    line = ["kv put key value -v"]
    if place == "variable":
        monkeypatch.setenv("RAFTCTL_TOKEN", token)
    else:
        (tmp_path / "token").write_text(token, "utf-8")
        monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(token.encode())))
        line += ["--token-file", "-" if place == "stdin" else str(tmp_path / "token")]
    ended = raftctl(*line, code=3)
    assert "one token" in ended.err
    assert "s3c" not in ended.out + ended.err
    assert [] == cluster.requests


@pytest.mark.slow
def test_a_password_in_a_url_is_not_shown(raftctl, monkeypatch):
    raftctl.config.write_text('[contexts.one]\nendpoints = ["http://me:s3cret@10.0.0.1:9101"]\n', "utf-8")
    for line in ("context list", "context show one", "context show one -o json", "config view", "-c one status"):
        ended = raftctl(line, code=None)
        assert "s3cret" not in ended.out + ended.err
        assert "@10.0.0.1:9101" in ended.out + ended.err


@pytest.mark.slow
def test_a_terminal_without_utf_8_gets_what_it_can_show(tmp_path):
    environment = {"PYTHONIOENCODING": "ascii:strict", "RAFTCTL_CONFIG": str(tmp_path / "k\u00f6ln.toml"), "PYTHONUTF8": "0"}
    line = [sys.executable, "-m", "raftctl", "config", "path"]
    ran = subprocess.run(line, capture_output=True, text=True, check=True, env=environment)
    assert (f"{tmp_path}/k\\xf6ln.toml\n", "") == (ran.stdout, ran.stderr)


@pytest.mark.parametrize("mode", [0o600, 0o660, 0o644])
def test_a_token_that_other_users_can_read_is_a_warning(cluster, raftctl, tmp_path, mode):
    token = tmp_path / "my token"
    token.write_text("s3cret", "ascii")
    token.chmod(mode)
    result = raftctl("health -o json --token-file", str(token))
    exposed = [f"other users of this machine can read {token}; fix it with: chmod 600 '{token}'"] * (mode != 0o600)
    assert exposed == result.document["warnings"]


@pytest.mark.parametrize(("owner", "rules"), [(0, []), (1000, ["token-file"])])
def test_only_a_token_of_root_may_be_read_by_its_group(cluster, raftctl, tmp_path, monkeypatch, owner, rules):
    """Kubernetes mounts a secret in this way, and read-only."""
    token, real_stat = tmp_path / "token", Path.stat
    token.write_text("s3cret", "ascii")
    token.chmod(0o440)

    def stat(path, **options):
        found = real_stat(path, **options)
        return os.stat_result((*found[:4], owner, *found[5:])) if path.name == "token" else found

    monkeypatch.setattr(Path, "stat", stat)
    findings = raftctl("doctor -o json --token-file", str(token), code=None).data["findings"]
    assert rules == [finding["rule"] for finding in findings]


def test_a_local_cluster_is_refused_without_linux(raftctl, tmp_path, monkeypatch):
    monkeypatch.setattr("raftctl.local_cluster.sys", SimpleNamespace(platform="darwin"))
    assert "needs Linux" in raftctl("dev up --dir", str(tmp_path / "local"), code=2).err
    assert not (tmp_path / "local/sandbox.json").exists()
