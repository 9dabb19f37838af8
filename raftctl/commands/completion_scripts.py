"""The completion scripts: with them a shell asks raftctl what may follow on a command line.

`raftctl completion SHELL` prints them; packagers install the same text from `completions/`.
"""

from __future__ import annotations

from typing import Final

from typer.completion import get_completion_script  # type: ignore[attr-defined]

FILES: Final = {"bash": "raftctl.bash", "zsh": "_raftctl", "fish": "raftctl.fish", "powershell": "raftctl.ps1"}

_ZSH_END: Final = """\
# zsh runs a file of its function path when Tab is pressed for the first time: that must be answered, too.
if [[ $funcstack[1] == _raftctl ]]; then
  _raftctl_completion "$@"
else
  compdef _raftctl_completion raftctl
fi
"""


def script(shell: str) -> str:
    """Return the completion script for a shell that `FILES` lists."""
    text = get_completion_script(prog_name="raftctl", complete_var="_RAFTCTL_COMPLETE", shell=shell).strip() + "\n"
    if shell != "zsh":
        return text
    last = "compdef _raftctl_completion raftctl\n"
    assert text.endswith(last), text
    return f"{text.removesuffix(last)}{_ZSH_END}"
