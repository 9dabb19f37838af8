"""The driver `ssh`: the driver `command` with built-in commands for the shipped systemd unit.

The host comes from the membership. A host's name may lead to any machine, so each command first checks that the
machine has this node of this cluster. That check is a shell script, because it must also work with
a node that cannot start.
Source: docs/runbooks.md.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from raft_engine.common.settings.service_layout import SERVICE, SERVICE_CONFIG, SERVICE_ENGINE, SERVICE_UNIT
from raft_engine.common.texts.text import SAVE_AS_UTF_8
from raftctl.advice import DIR, Advice, Command, OtherCommand
from raftctl.config.file import NodeEntry
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import CommandDriver, last_lines
from raftctl.runbook.drivers.remote import run_on
from raftctl.runbook.framework import Run
from raftctl.text import command_line

_ENGINE: Final = command_line(SERVICE_ENGINE)
_COMMANDS: Final = {
    "check": f"sh -c 'systemctl cat {SERVICE} >/dev/null && {_ENGINE} --version'",
    "stop": f"systemctl stop {SERVICE}",
    "start": f"systemctl start {SERVICE}",
    "wipe": f"{_ENGINE} wipe --config {SERVICE_CONFIG} "
    "--recover-until {recover_until} --expect-boot {expect_boot} --reason={reason}",
    "restore": f"{_ENGINE} restore --config {SERVICE_CONFIG} --retired {{retired}}",
}
_LOGIN_S: Final = 10.0
"""The time that may pass until a command begins on the machine."""

# The constants below make up the script `_IF_THIS_NODE`, which wraps every command. The script reads the node's id and
# the cluster's name from node.toml, and the cluster's id from identity.json in the data directory. It compares them with
# its arguments: `$1` is "node N of cluster NAME", and `$2` is the cluster id. It has three exit statuses of its own.
_NOT_UTF_8 = 96
_NOT_INSTALLED = 97
_OTHER_NODE = 98

_DEFINE_TEXT: Final = rf"text() {{ tr '\r' '\n' < {SERVICE_CONFIG} | LC_ALL=C sed '1s/^[^ -~]*//'; }}"
"""Defines `text`, which prints node.toml without a byte order mark."""
_HAS_NO_ZERO_BYTE: Final = rf"[ $(tr -dc '\000' < {SERVICE_CONFIG} | wc -c) = 0 ]"
"""Fails for a node.toml in UTF-16, with which the node would not start again."""

_KEY: Final = r"[\"']?$1[\"']?"
"""Matches a key with or without quotes. Here `$1` is the argument of the shell function `setting`, not of the script."""
_DOUBLE_QUOTED: Final = r"\"+([^\"]*)\""
_SINGLE_QUOTED: Final = r"'+([^']*)'"
_NUMBER: Final = r"([0-9]+)"
_ASSIGNMENT: Final = rf"^\s*{_KEY}\s*=\s*({_DOUBLE_QUOTED}|{_SINGLE_QUOTED}|{_NUMBER}).*"
"""Matches a line such as `cluster = 'shop'`. The value is in one of the groups 2 to 4, and the other two are empty."""
_DEFINE_SETTING: Final = rf'setting() {{ text | LC_ALL=C sed -nE "s/{_ASSIGNMENT}/\2\3\4/p"; }}'
"""Defines `setting PATTERN`, which prints the value of the key that matches the pattern.

The pattern is a regular expression, so `node.id` matches both `node-id` and `node_id`.
"""

_FIND_IDS: Final = """grep -Easo '"cluster_id": *"[0-9a-f]*"|"replaces"' "$(setting data.dir)/identity.json\""""
"""Prints each cluster id in identity.json with its key, and the key `replaces`, one on each line."""
_FIRST_VALUE: Final = """head -n 1 | cut -d '"' -f 4"""
"""Prints the value in the first of these lines: `5f3a` for `"cluster_id": "5f3a"`, and nothing for `"replaces"`.

`replaces` has the ids of the clusters before a recovery or a restore. The node's own id stands before that key, so the
node has none if `replaces` comes first.
"""
_IDS_AGREE: Final = '[ "${id:-$2}" = "${2:-$id}" ]'
"""Fails only if the machine's cluster id (`$id`) and the expected one (`$2`) are both known, and differ.

`${a:-b}` gives `b` if `a` is empty. So if one id is empty, the other is compared with itself.
"""

_IF_THIS_NODE: Final = f"""
[ -f {SERVICE_CONFIG} ] || {{ echo there is no {SERVICE_CONFIG}; exit {_NOT_INSTALLED}; }}
{_HAS_NO_ZERO_BYTE} || {{ echo {SERVICE_CONFIG} is not UTF-8; exit {_NOT_UTF_8}; }}
{_DEFINE_TEXT}
{_DEFINE_SETTING}
id=$(cd /etc/raft && {_FIND_IDS} | {_FIRST_VALUE})
found="node $(setting node.id) of cluster $(setting cluster)"
[ "$found" = "$1" ] || {{ echo "this machine has $found"; exit {_OTHER_NODE}; }}
{_IDS_AGREE} || {{ echo "this machine has another cluster of that name"; exit {_OTHER_NODE}; }}
shift 2 && exec "$@"
"""
"""Runs the command in `$3` and the later arguments, but only on the machine of the intended node.

The script needs no Python, so that it can stop a node whose environment is broken. It reads the cluster id
from within /etc/raft, because `data_dir` may be a relative path.
"""


class SshDriver(CommandDriver):
    """Controls the service of one node."""

    def __init__(self, run: Run, node: int) -> None:
        entry = NodeEntry(time_limit=run.session.settings.node(node).time_limit, **_COMMANDS)
        super().__init__(run, node, entry)
        self._expected_node = f"node {node} of cluster {run.state.cluster}"
        self._expected_cluster_id = run.cluster_id

    def on_machine(self, words: Sequence[str], verb: str) -> str:
        """Run a command as root, and return its standard output.

        Raises:
            CtlError: As for `run_on`; `command_failed` also if the machine does not have the node.
        """
        what = f"{verb} of node {self.node}"
        checked = ["sh", "-c", _IF_THIS_NODE, "sh", self._expected_node, self._expected_cluster_id, *words]
        status, stdout, stderr = run_on(self.host, checked, what, limit_s=self.limit_s, poll=self.run.poll, check=False)
        if status == 0:
            return stdout
        if status == _NOT_INSTALLED:
            hint = Advice("to install the service", Command("cluster apply", package=DIR))
        elif status == _NOT_UTF_8:
            hint = Advice(SAVE_AS_UTF_8)
        elif status == _OTHER_NODE:
            hint = Advice(f"check where ~/.ssh/config and DNS send {self.host}")
        else:
            hint = Advice("for the node's log", OtherCommand("ssh", self.host, f"sudo journalctl -n 50 -u {SERVICE}"))
        raise CtlError("command_failed", f"{what} on {self.host} failed{last_lines(stdout + stderr)}", hint=hint)

    def _run(self, verb: str, more: Mapping[str, object] | None = None) -> str:
        words = self._words(verb, more)
        if verb != "check":
            self.run.quote(f"{self.host}# {command_line(words)}")
        began = time.monotonic()
        try:
            return self.on_machine(words, verb)
        except CtlError as error:
            if error.code == "lock_lost":
                raise
            message = error.message
            if verb == "start" and error.code == "command_failed" and (logged := self._error_since(began)):
                message = f"node {self.node} on {self.host} did not start{logged}"
            # A failure of ssh must not keep its code: a step would take `unreachable` or `login_failed` as coming from
            # the node itself.
            raise CtlError("command_failed", message, hint=error.hint) from error

    def _error_since(self, began: float) -> str:
        """Return the node's last error as the end of a message, or "". systemctl only says where to look for it."""
        since = f"--since=-{time.monotonic() - began + _LOGIN_S:.0f}s"
        words = [
            "journalctl",
            "--quiet",
            "--output=cat",
            "--priority=err",
            "--lines=1",
            since,
            f"_SYSTEMD_UNIT={SERVICE_UNIT}",
        ]
        with suppress(CtlError):
            return last_lines(self.on_machine(words, "log"))
        return ""
