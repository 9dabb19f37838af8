"""What `cluster apply` sends to the machines, and the call that runs the installer on them."""

from __future__ import annotations

import base64
import hashlib
import importlib.resources
import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.installer import MODULES
from raft_engine.common.installer.clients import decommissioned_in, with_decommissioned
from raft_engine.common.installer.differences import version_order
from raft_engine.common.installer.machine import Report, Request
from raft_engine.common.settings.node_toml import parse_node_toml
from raft_engine.common.system.paths import is_directory
from raftctl.actions.reports.inventory import Inventory
from raftctl.client.parallel import ParallelCalls
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.reading import as_config_error, read_bytes, read_text
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_folder import SETTINGS_FILE, machine_in
from raftctl.credentials.machine_notes import without_notes
from raftctl.errors import CtlError, usage
from raftctl.runbook.drivers.remote import run_on
from raftctl.text import printable

LIMIT_S: Final = 900.0
"""The time limit for one machine, which may download packages, move data and replay a log."""
_WHEEL_BYTES_MAX: Final = 256 * 1024 * 1024
_RAFTCTL_WHEEL: Final = r"raftctl-(?P<version>[\w.+]+)-.+\.whl"
"""Matches a file name such as `raftctl-1.2.0-py3-none-any.whl`."""
_FIND_PYTHON: Final = """
PATH=$PATH:/usr/sbin
for python in "$(dirname "$(readlink -m "$RAFT_INSTALL_ROOT/usr/local/bin/raft-engine")")/python" \\
        "$RAFT_INSTALL_ROOT"/usr/bin/python3 python3 "$RAFT_INSTALL_ROOT"/usr/local/bin/python3 \\
        "$RAFT_INSTALL_ROOT"/usr/bin/python3.[1-9][0-9] "$RAFT_INSTALL_ROOT"/usr/local/bin/python3.[1-9][0-9]; do
    "$python" -I -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null && exec "$python" -I -c "$1"
done
echo '"the machine has no Python 3.15 or later; install it with its module venv, as python3.15 in /usr/bin or /usr/local/bin"'
"""
"""A shell script that finds a Python 3.15 or later on the machine, and runs its first argument with it.

The Python of the installed environment is tried first, and then those of the system. If none will do, the script prints
a JSON string in place of a report, which `deliver` takes as the reason for the failure.
RAFT_INSTALL_ROOT is normally unset. Tests set it to a directory that stands in for the machine's `/`.
"""
_LOAD: Final = """
import importlib.util, json, sys
sources, request = json.load(sys.stdin.buffer)
class Sent:
    def find_spec(self, name, *_):
        if name in sources:
            return importlib.util.spec_from_loader(name, self, is_package=any(one.startswith(name + ".") for one in sources))
    def create_module(self, spec):
        return None
    def exec_module(self, module):
        exec(compile(sources[module.__name__], module.__name__, "exec"), vars(module))
sys.meta_path.insert(0, Sent())
from raft_engine.common.installer.install import answer
print(answer(request))
"""
"""A Python program that reads the installer's sources and a request from stdin, and prints the report.

The import hook `Sent` loads the sources from memory, so nothing has to be installed on the machine first.
"""


class Package(NamedTuple):
    """The wheels of `--package` in Base64, and the name of their environment, which changes with their content."""

    environment: str
    wheels: dict[str, str]


def read_package(path: Path) -> Package:
    """Return a wheel, or the wheels in a directory. Of several versions of raftctl, only the latest counts."""
    files = sorted(path.glob("*.whl")) if is_directory(path) else [path]
    raftctl_versions = {file: match["version"] for file in files if (match := re.fullmatch(_RAFTCTL_WHEEL, file.name))}
    if not raftctl_versions:
        hint = "to build the wheels, run in a clone: pip wheel --wheel-dir wheels ."
        raise usage(f"--package: {path} is neither a wheel of raftctl nor a directory with one", hint)
    latest = max(raftctl_versions.values(), key=version_order)
    superseded = {file for file, version in raftctl_versions.items() if version != latest}
    files = [file for file in files if file not in superseded]
    try:
        wheels = {file.name: base64.b64encode(read_bytes(file, _WHEEL_BYTES_MAX)).decode() for file in files}
    except OSError as error:
        raise usage(f"--package: {error.filename or path} cannot be read: {error.strerror}") from error
    return Package(f"raft-{latest}-{digest_of(wheels)[:8]}", wheels)


def digest_of(value: object) -> str:
    return hashlib.sha256(msgspec.json.encode(value)).hexdigest()


def host_in(url: str) -> str:
    """Return the host of a URL, or the URL itself if it cannot be parsed."""
    address = host_and_port(url)
    return address[0] if address else url


def urls_of(inventory: Inventory) -> dict[int, str]:
    """Return the URL of each member, and of each machine that waits to become one."""
    urls = inventory.members | inventory.new
    hosts = {host_in(url) for url in urls.values()}
    if len(hosts) < len(urls):
        hint = "give each node a machine of its own; to reuse a member's machine, remove that member first"
        raise CtlError("refused", "two nodes have the same host, but a machine runs one service", unchanged=True, hint=hint)
    return dict(sorted(urls.items()))


def files_of(folder: CertificateFolder, node: int, decommissioned: Collection[int] = ()) -> dict[str, str]:
    """Return the files for a node. Its key, certificate and node.toml may be missing; its machine then keeps its own.

    Args:
        decommissioned: The nodes to note in the tokens file, besides those that it notes already.
    """
    stem = f"node-{node}"
    paths = [folder.certificate("ca"), folder.tokens_file]
    if folder.has_key(stem):
        paths += [folder.certificate(stem), folder.key(stem)]
    directory = folder.machines.get(stem)
    if directory is not None:
        paths.append(directory / SETTINGS_FILE)
    try:
        files = {path.name: read_text(path) for path in paths}
    except OSError as error:
        raise CtlError("config", f"{error.filename} cannot be read: {error.strerror}") from error
    tokens = files[folder.tokens_file.name]
    files[folder.tokens_file.name] = with_decommissioned(
        without_notes(tokens), {*decommissioned_in(tokens), *decommissioned}
    )
    if directory is not None:
        _check_settings(directory, files[SETTINGS_FILE], node)
    return files


def _check_settings(directory: Path, text: str, node: int) -> None:
    """Check that `text`, the node.toml in a machine's directory, can be parsed and is for this node."""
    path = directory / SETTINGS_FILE
    with as_config_error():
        parse_node_toml(text, str(path))  # its error names the line
    machine = machine_in(directory)
    if machine is None or machine.node_id != node:
        raise CtlError("config", f"{path} does not have the id and addresses of node {node}", hint="correct it")


def deliver(
    urls: Mapping[int, str],
    requests: Mapping[int, Request],
    while_waiting: Callable[[], object] = lambda: None,
    *,
    limit_s: float = LIMIT_S,
) -> tuple[dict[int, Report], dict[int, CtlError]]:
    """Run the installer on several machines at once. Return the reports, and the errors of the other machines."""
    sources = _sources()
    inputs = {node: msgspec.json.encode([sources, request]) for node, request in requests.items()}
    decoder = msgspec.json.Decoder(Report | str)  # a string says why there is no report

    def ask(node: int) -> Report | CtlError:
        host = host_in(urls[node])
        words = ["sh", "-c", _FIND_PYTHON, "sh", _LOAD]  # the second `sh` is the script's $0, and `_LOAD` is its $1
        try:
            done = run_on(host, words, f"install of node {node}", stdin=inputs[node], limit_s=limit_s)
            reply = decoder.decode(done.stdout)
        except CtlError as error:
            return error
        except msgspec.MsgspecError:
            reply = "the installer sent no report"
        if isinstance(reply, Report):
            return reply
        return CtlError("command_failed", f"node {node} on {host}", reasons=[printable(reply)])

    answers = _ask_all(ask, [*requests], while_waiting)
    reports = {}
    errors = {}
    for node in requests:
        answer = answers[node]
        if isinstance(answer, Report):
            reports[node] = answer
        else:
            errors[node] = answer
    return reports, errors


def _ask_all(
    ask: Callable[[int], Report | CtlError], nodes: list[int], while_waiting: Callable[[], object]
) -> dict[int, Report | CtlError]:
    """Ask the nodes in parallel, and call `while_waiting` after each second in which none has answered."""
    calls = ParallelCalls(ask)
    answers = dict[int, Report | CtlError]()
    calls.add(nodes)
    while len(answers) < len(nodes):
        if (finished := calls.next(within_s=1.0)) is None:
            while_waiting()
        else:
            node, answer = finished
            answers[node] = answer
    return answers


def _sources() -> dict[str, str]:
    """Return the source of each module that the installer needs, by the module's name.

    tomli is included, because the tomllib of a machine accepts less than the node's parser does.
    """
    empty_packages = dict.fromkeys(("raft_engine", "raft_engine.common", *(name.rpartition(".")[0] for name in MODULES)), "")
    tomli_files = [file.name for file in importlib.resources.files("tomli").iterdir()]
    tomli_modules = [f"tomli.{name.removesuffix('.py')}" for name in tomli_files if name.endswith(".py")]
    return empty_packages | {name.removesuffix(".__init__"): _source(name) for name in (*tomli_modules, *MODULES)}


def _source(module: str) -> str:
    package, _, name = module.rpartition(".")
    return (importlib.resources.files(package) / f"{name}.py").read_text("utf-8")
