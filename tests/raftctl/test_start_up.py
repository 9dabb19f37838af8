"""The commands that scripts call most load no slow module, and no package they do not need."""

from __future__ import annotations

import ast
import json
import ssl
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import platformdirs
import pytest

from raftctl.config.paths import config_path, state_path
from tests.certificates import Authority
from tests.raftctl.fake_cluster import FakeCluster
from tests.raftctl.secure_node import SecureNode

PACKAGES = {".".join(init.parent.parts) for init in Path("raftctl").rglob("__init__.py")}
"""They hold a docstring and load nothing."""
FOREIGN = {"msgspec", "tomli"}
SLOW = {
    "asyncio",
    "concurrent",
    "difflib",
    "email",
    "http",
    "inspect",
    "logging",
    "pathlib",
    "pdb",
    "shutil",
    "ssl",
    "stringprep",
    "subprocess",
    "tempfile",
    "urllib",
    "xml",
}

PROGRAM = """
import sys
before = set(sys.modules)
from raftctl.__main__ import run
code = run(sys.argv[1:])
sys.stdout.flush()
print()
print(code, *sorted(set(sys.modules) - before))
"""


@pytest.fixture(scope="module")
def endpoint():
    """A cluster of one that answers over a real socket."""
    fake = FakeCluster([1])

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.reply(json.dumps(fake.nodes[1]).encode())

        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            self.reply(fake.done(1, "heartbeat", acked_by=[]).content)

        def reply(self, body):
            self.send_response(200)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *words):
            """Quiet."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        address = f"http://127.0.0.1:{server.server_address[1]}"
        fake.nodes[1]["membership"]["nodes"]["1"]["management"] = address
        thread = Thread(target=server.serve_forever, daemon=True)
        thread.start()
        yield address
        server.shutdown()
        thread.join()


@pytest.fixture
def loaded(endpoint, tmp_path):
    """Return what a command line loads: foreign packages, and slow standard modules."""
    config = tmp_path / "config.toml"
    context = f'[contexts.demo]\nendpoints = ["{endpoint}"]\ncluster-id = "{"c" * 32}"\n'
    config.write_text(f'current-context = "demo"\n{context}', "utf-8")

    def load(line, code=0, **more):
        environment = {"RAFTCTL_CONFIG": str(config), "PATH": "", "HOME": str(tmp_path), **more}
        words = [sys.executable, "-c", PROGRAM, *line.split()]
        ran = subprocess.run(words, capture_output=True, text=True, check=True, env=environment)
        ended, *modules = ran.stdout.splitlines()[-1].split()
        assert (int(ended), ran.stderr) == (code, "")
        tops = {name.partition(".")[0] for name in modules}
        foreign = {
            name for name in tops if not name.startswith(("_", "raftctl")) and not name.endswith("__mypyc")
        } - sys.stdlib_module_names
        return foreign, tops & SLOW

    return load


def test_packages_hold_a_docstring_and_nothing_else():
    for package in PACKAGES - {"raftctl"}:
        (only,) = ast.parse(Path(*package.split("."), "__init__.py").read_text("utf-8")).body
        assert isinstance(only, ast.Expr), package


def test_the_version_loads_nothing_foreign_and_nothing_slow(loaded):
    foreign, slow = loaded("version")
    assert set() == foreign
    assert set() == slow


def test_a_configuration_file_is_found_with_nothing_foreign_and_nothing_slow(loaded):
    foreign, slow = loaded("version", RAFTCTL_CONFIG="")
    assert (set(), set()) == (foreign, slow)


@pytest.mark.parametrize("named", [None, "", " ", "/etc/xdg", "relative/place"])
def test_the_configuration_file_is_where_platformdirs_puts_it(monkeypatch, named):
    for ours, theirs in (("RAFTCTL_CONFIG", "XDG_CONFIG_HOME"), ("RAFTCTL_STATE", "XDG_STATE_HOME")):
        monkeypatch.delenv(ours, raising=False)
        if named is None:
            monkeypatch.delenv(theirs, raising=False)
        else:
            monkeypatch.setenv(theirs, named)
    assert platformdirs.user_config_path("raftctl") / "config.toml" == config_path()
    assert platformdirs.user_state_path("raftctl") == state_path()


@pytest.mark.parametrize("line", ["status -o json", "status", "nodes -o name", "health", "health -o json"])
def test_looking_at_the_cluster_loads_no_http_client_no_tables_and_no_option_parser(loaded, line):
    foreign, slow = loaded(line)
    assert foreign <= FOREIGN
    assert set() == slow


def test_looking_over_tls_loads_ssl_and_no_http_client(loaded, tmp_path):
    authority = Authority(tmp_path)
    with SecureNode().serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        foreign, slow = loaded(f"status -e {url} --cacert {authority.file}")
    assert foreign <= FOREIGN | {"raft_engine"}
    assert {"ssl", "pathlib", "urllib"} == slow


def test_a_plan_loads_no_http_client_and_no_option_parser(loaded):
    foreign, slow = loaded("snapshot --dry-run")
    assert foreign <= FOREIGN
    assert set() == slow


@pytest.mark.parametrize("line", ["", "--help", "status --help", "kv put -h", "help", "help kv put", "help options"])
def test_help_loads_no_option_parser(loaded, line):
    foreign, slow = loaded(line)
    assert set() == foreign
    assert set() == slow


def test_help_for_a_narrow_terminal_loads_neither_the_http_client_nor_pydantic(loaded):
    foreign, _slow = loaded("--help", COLUMNS="60")
    assert "typer" in foreign
    assert set() == {"httpx", "pydantic", "pydantic_core"} & foreign


def test_the_tab_key_loads_nothing_foreign_and_nothing_slow(loaded):
    words = {"_RAFTCTL_COMPLETE": "complete_bash", "COMP_WORDS": "raftctl sta", "COMP_CWORD": "1"}
    foreign, slow = loaded("", **words)
    assert set() == foreign
    assert set() == slow


@pytest.mark.parametrize("line", ["heartbeat", "snapshot", "heartbeat -o json"])
def test_a_change_loads_no_more_than_its_plan(loaded, line):
    foreign, slow = loaded(line)
    assert foreign <= FOREIGN
    assert set() == slow
