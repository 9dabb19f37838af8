"""A printed command reaches the planned cluster, also in a shell without the variables that chose that cluster."""

from __future__ import annotations

import shlex

import pytest

from raftctl.advice import Command
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.output.render import Output
from tests.messages import mentions
from tests.raftctl.fake_cluster import problem, url

ELSEWHERE = 'current-context = "other"\n[contexts.other]\nendpoints = ["http://127.0.0.1:1"]\n'
TRANSFER = "trigger transfer-leader --to 2 -o json"
STATUS = Command("status")


@pytest.fixture
def advised(raftctl, tmp_path, monkeypatch):
    """Return the options that a command gets under some variables. `R_` stands for RAFTCTL_, and `E_` for ETCDCTL_."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").write_text("plum")

    def options(variables, command=STATUS, **flags):
        for assignment in variables.split():
            name, value = assignment.split("=")
            monkeypatch.setenv({"R": "RAFTCTL", "E": "ETCDCTL"}[name[0]] + name[1:], value)
        [aimed] = Output(Settings(Flags(**flags))).aim(command).commands
        return shlex.join(aimed.argv[1 : 1 - len(command.argv)]).replace(f"{tmp_path}/", "")

    return options


@pytest.mark.parametrize(("name", "value"), [("RAFTCTL_CONTEXT", "demo"), ("RAFTCTL_ENDPOINT", url(1))])
def test_the_second_try_needs_no_variable(cluster, raftctl, monkeypatch, name, value):
    raftctl.config.write_text(ELSEWHERE + raftctl.config.read_text().partition("\n")[2])
    monkeypatch.setenv(name, value)
    command = raftctl(TRANSFER, code=2).error["hint_commands"][0]
    monkeypatch.delenv(name)
    raftctl(*command[1:])
    assert cluster.leader == 2


def test_a_configuration_file_is_named_for_a_user_who_has_another(cluster, raftctl, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    command = raftctl(TRANSFER, code=2).error["hint_commands"][0]
    default = tmp_path / "raftctl/config.toml"
    default.parent.mkdir()
    default.write_text(ELSEWHERE)
    monkeypatch.delenv("RAFTCTL_CONFIG")
    raftctl(*command[1:])
    assert cluster.leader == 2
    assert raftctl("config path").out.strip() == str(default)


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ("", ""),
        ("R_CONTEXT=demo R_ENDPOINT=a:1", "-c demo -e http://a:1"),
        ("R_ENDPOINT=a:1,b:2 R_CACERT=file R_KEY=file", "-e https://a:1,https://b:2 --cacert file --key file"),
        ("R_ENDPOINT=http://a:1 R_CACERT=file", "-e http://a:1"),
        ("R_ENDPOINT=http://bob:plum@a:1", ""),
        ("R_TOKEN_FILE=file", "--token-file file"),
        ("R_TOKEN_FILE=file R_TOKEN=plum", ""),
        ("R_TOKEN_FILE=plum", ""),
        ("R_ENGINE=etcd E_ENDPOINTS=a:1", ""),
        ("R_ENGINE=etcd R_ENDPOINT=a:1 R_USER=bob R_PASSWORD=plum", "-e http://a:1 --engine etcd --user bob"),
        ("R_ENGINE=etcd R_ENDPOINT=a:1 R_USER=bob:plum", "-e http://a:1 --engine etcd"),
    ],
)
def test_variables_in_effect_become_options(advised, variables, expected):
    assert advised(variables) == expected


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ("E_ENDPOINTS=a:1 E_CERT=file", "-e https://a:1 --engine etcd --cert file"),
        ("E_ENDPOINTS=a:1 E_INSECURE_TRANSPORT=false", "-e https://a:1 --engine etcd"),
        ("E_USER=bob:plum", "-e http://127.0.0.1:2379 --engine etcd --user bob"),
    ],
)
def test_variables_of_etcdctl_become_options(raftctl, advised, variables, expected):
    raftctl.config.unlink()
    assert advised(variables, engine=Engine.ETCD) == expected


def test_an_overruled_variable_is_left_out(advised):
    assert advised("R_CONTEXT=other R_ENDPOINT=a:1", context="demo") == "-c demo"
    assert advised("", endpoint=["b:2"]) == "-e http://b:2"
    assert advised("", Command("cluster apply", dir="certs")) == ""
    assert advised("", Command("doctor", c="demo")) == ""


def test_a_purge_without_a_limit_works_at_the_second_try(cluster, raftctl):
    for status in cluster.nodes.values():
        status["snapshot"] = None
    command = raftctl("purge-log --all -o json --yes", code=2).error["hint_commands"][0]
    assert raftctl(*command[1:]).data["changed"]
    assert all(status["purged"] for status in cluster.nodes.values())


def test_an_invalid_endpoint_gets_no_purge_of_the_current_context(raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_ENDPOINT", "http://bob:plum@127.0.0.1:1")
    error = str(raftctl("purge-log -o json", code=3).error)
    assert "RAFTCTL_ENDPOINT" in error
    assert "--yes" not in error
    assert "plum" not in error


@pytest.mark.parametrize("line", ["kv get a", "status", "doctor"])
def test_advice_on_credentials_names_options_and_says_that_a_token_hides_a_certificate(cluster, raftctl, line):
    refusal = problem(401, "unauthorized", hint="send it as: Authorization: Bearer TOKEN")
    for path in ("/v1/status", "/v1/kv/a"):
        cluster.answers(path, *[refusal] * 9, method="GET")
    ended = raftctl(line, code=12)
    assert mentions(" ".join((ended.out + ended.err).split()), "--token-file", "only if no token is set")
