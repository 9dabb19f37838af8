"""Reads YAML for the shipped scripts, which have no parser.

A script that needs to know etcd's --config-file, or the directories in a manifest, sends that file in its output, and fails
before it changes anything:

    raftctl: read-config=BASE64 [INITIAL-CLUSTER]
    raftctl: read-manifest=BASE64

raftctl then repeats the command, with its answer as the first line of its standard input:

    SHA-256 OPTIONS EDITED

The script accepts the answer only if the file still has that hash. OPTIONS is base64 for lines of `NAME=VALUE`, in which `?`
is a value that cannot be known. EDITED is base64 for the --config-file with which an empty member joins, or is missing if
that file cannot be edited. An answer depends only on its question, so it works for every verb, and in a resumed run.
"""

from __future__ import annotations

import base64
import hashlib
import re
import shutil
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from raftctl.config.etcd_config_file import EtcdConfigFile
from raftctl.config.manifest import Manifest
from raftctl.errors import CtlError, os_errors_as
from raftctl.runbook.drivers.command import ExitStatusError

QUESTION: Final = re.compile(r"^raftctl: read-(config|manifest)=([A-Za-z0-9+/=]*) ?([^\r\n]*)", re.MULTILINE)


def run_answering(run: Callable[[Path | None], str], stdin: Path | None, machine: str) -> str:
    """Return the output of `run`, which runs a command with an input. Repeat the command if it asks for a file to be read.

    Raises:
        CtlError: `usage` if the file is not YAML; otherwise as for `run`.
    """
    try:
        return run(stdin)
    except ExitStatusError as error:
        answer = answer_to(error.output, machine)
        if answer is None:
            raise
    with (
        os_errors_as("command_failed", f"the input for {machine} cannot be written"),
        tempfile.NamedTemporaryFile(dir=stdin and stdin.parent) as file,
    ):
        file.write(answer)
        if stdin is not None:
            with stdin.open("rb") as rest:
                shutil.copyfileobj(rest, file)
        file.flush()
        try:
            return run(Path(file.name))
        except ExitStatusError as error:
            if QUESTION.search(error.output):
                error.add_hint(
                    "the script has not received raftctl's answer: pass standard input on to it, without `ssh -n`"
                )
            raise


def answer_to(output: str, machine: str) -> bytes | None:
    """Return the answer to the question in a script's output, or None if there is no question."""
    question = QUESTION.search(output)
    if question is None:
        return None
    kind, in_base64, initial_cluster = question.groups()
    try:
        data = base64.b64decode(in_base64)
    except ValueError as error:
        raise CtlError("command_failed", f"the {kind} of {machine} arrived incomplete") from error
    if kind == "manifest":
        options, joining = _directories(Manifest(data, f"the manifest of {machine}")), None
    else:
        config = EtcdConfigFile(data, f"the --config-file of {machine}")
        options, joining = config.options, _joining(config, initial_cluster)
    lines = "".join(
        f"{name}={value if value.isprintable() else '?'}\n"
        for name, value in options.items()
        if re.fullmatch("[a-z-]+", name)
    )
    digest = hashlib.sha256(data).hexdigest().encode()
    return b"%s %s %s\n" % (digest, base64.b64encode(lines.encode() or b"\n"), base64.b64encode(joining or b""))


def _directories(manifest: Manifest) -> Mapping[str, str]:
    has_own_log = bool(manifest.options.get("wal-dir"))
    return {"data-dir": manifest.on_host("data-dir") or "?", "wal-dir": manifest.on_host("wal-dir") or "?" * has_own_log}


def _joining(config: EtcdConfigFile, initial_cluster: str) -> bytes | None:
    """Return the file with which a member joins. A wipe knows no members yet, so it only tries whether they can be set."""
    state = {"initial-cluster-state": "existing"}
    whole = config.with_options(state | {"initial-cluster": initial_cluster or "trial=https://localhost:2380"})
    return whole if initial_cluster or whole is None else config.with_options(state)
