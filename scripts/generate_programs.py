"""Writes the references of both programs: docs/cli.md, docs/raft-engine.md, and the blocks of docs/scripting.md and docs/json.md."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from raft_engine.commands import exit_codes as engine
from raftctl.cli.app import whole_tree
from raftctl.cli.exit_codes import EXIT_CODES
from raftctl.cli.reference import reference
from raftctl.error_codes import TABLE
from raftctl.errors import ExitCode
from scripts.generate_man_pages import engine_commands
from scripts.generated_blocks import filled, table

CLI: Final = Path("docs/cli.md")
ENGINE: Final = Path("docs/raft-engine.md")
SCRIPTING: Final = Path("docs/scripting.md")
JSON: Final = Path("docs/json.md")
SCRIPT: Final = Path("examples/nightly.sh")
_CLI_HEAD: Final = """\
# raftctl

<!-- make fix writes this page from the program. -->

This page lists all commands. For an example, add `--help` to a command. [Scripting](scripting.md) explains
[exit codes](scripting.md#exit-codes) and confirmation prompts. See also [JSON output](json.md).

"""
_WHAT_TO_DO: Final = {
    ExitCode.DONE: "Continue.",
    ExitCode.BUG: "Free disk space for the output, or report the bug.",
    ExitCode.USAGE: "Correct the command, or add the [confirmation](#confirmation).",
    ExitCode.CONFIG: "Correct the file or variable that the message names.",
    ExitCode.UNREACHABLE: "Check the addresses (`raftctl context show`), the processes, the firewall and the CA.",
    ExitCode.REFUSED: "Look up the [rule](rules.md). The error says what is missing.",
    ExitCode.CONFLICT: "Retry. If the condition of a key failed, read the key first.",
    ExitCode.NOT_OBSERVED: "Check `raftctl status` before you repeat the command.",
    ExitCode.UNDONE: "Remove the cause that the message names, and start again.",
    ExitCode.ATTENTION: "Run `raftctl runs show RUN`, which says what is left to do. After `lock`, check what its command has left unfinished.",
    ExitCode.DEGRADED: "Read the warnings, and run `raftctl doctor`. After `--all`, the result lists the nodes that are not done.",
    ExitCode.NO_QUORUM: "Retry. If the code stays, run `raftctl doctor`.",
    ExitCode.AUTH: "Check your token or certificate, and [its role](security.md#tokens-and-roles).",
    ExitCode.NOT_FOUND: "Check the name or the id.",
    ExitCode.MISMATCH: "Read about [damage](troubleshooting.md#damage).",
    ExitCode.DECLINED: "Nothing was sent.",
    ExitCode.NOT_EXECUTABLE: "Make the file executable, and begin a script with `#!`.",
    ExitCode.NO_COMMAND: "Give the program's full path.",
    ExitCode.INTERRUPTED: "Read the message before you repeat the command.",
}
_ENGINE_CODES: Final = {
    engine.DONE: "The command succeeded. `serve` exits with this code after SIGTERM or SIGINT.",
    engine.FAILED: "A bug in `raft-engine`.",
    engine.USAGE: "The command line is wrong, or a confirmation is missing.",
    engine.SETTINGS: "A setting in `node.toml` is wrong.",
    engine.DIRECTORY: "The data directory or a file cannot be read, written or created.",
    engine.REFUSED: "The command was refused, because it would lose data.",
    engine.CONFLICT: "An address is in use or not available yet, another process uses the directory, or an `--expect` option does not hold.",
    engine.ENGINE_FAILED: "With `serve --exit-on-failure`: the engine failed, or the disk is full.",
    engine.NOT_FOUND: "There is no such data directory, or the log has none of the requested entries.",
    engine.DAMAGED: "The data is damaged. `inspect` exits with this code if it finds any problem.",
    engine.SAID_NO: "You answered no, and nothing was changed.",
    engine.INTERRUPTED: "The command was interrupted.",
    engine.READER_GONE: "The program that read the output closed the pipe.",
}


def pages() -> dict[Path, str]:
    """Return the text of each page."""
    root: Any = whole_tree()
    return {
        CLI: _CLI_HEAD + reference(root, root.make_context("raftctl", ["version"]), with_exit_codes=False),
        ENGINE: _engine(),
        SCRIPTING: _scripting(),
        JSON: _json(),
    }


def _sentence(text: str) -> str:
    return (text if text.startswith(("raft", "json")) else text[0].upper() + text[1:]).removesuffix(".") + "."


def _engine() -> str:
    codes = sorted(code for name, code in vars(engine).items() if name.isupper() and isinstance(code, int))
    blocks = []
    for name, _usage, summary, options in engine_commands():
        items = [f"- `{option}`: {_sentence(text)}" for option, text in options]
        blocks += [f"## {name}", _sentence(summary), "\n".join(items)]
    exits = table(("code", "meaning"), [(str(code), _ENGINE_CODES[code]) for code in codes])
    return filled(ENGINE, {"exit-codes": exits, "commands": "\n\n".join(blocks)})


def _scripting() -> str:
    exits = [(str(code.value), _sentence(meaning), _WHAT_TO_DO[code]) for code, meaning in EXIT_CODES.items()]
    script = f"```sh\n{SCRIPT.read_text('utf-8')}```"
    return filled(SCRIPTING, {"script": script, "exit-codes": table(("code", "meaning", "what to do"), exits)})


def _json() -> str:
    names = {code: sorted(name for name, its in TABLE.items() if its.exit_code is code) for code in ExitCode}
    codes = [(str(code.value), ", ".join(f"`{name}`" for name in each)) for code, each in names.items() if each]
    return filled(JSON, {"error-codes": table(("exit code", "values of `code`"), codes)})
