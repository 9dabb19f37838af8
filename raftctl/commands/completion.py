"""completion: the script that lets a shell complete raftctl commands."""

from __future__ import annotations

import enum
from typing import Annotated

from raftctl.commands.completion_scripts import script
from raftctl.commands.options import argument
from raftctl.output.folding import Verbatim
from raftctl.session import Session


class Shell(enum.StrEnum):
    BASH = "bash"
    ZSH = "zsh"
    FISH = "fish"
    POWERSHELL = "powershell"


def completion(session: Session, shell: Annotated[Shell, argument("SHELL", "bash, zsh, fish or powershell.")]) -> None:
    """Print the completion script of a shell.

    To install it, add one line to the shell's startup file.

    In ~/.bashrc: `source <(raftctl completion bash)`

    In ~/.zshrc, after compinit: `source <(raftctl completion zsh)`

    In ~/.config/fish/config.fish: `raftctl completion fish | source`

    In PowerShell's $PROFILE: `raftctl completion powershell | Out-String | iex`
    """
    text = script(shell.value)
    session.output.show(
        "completion", {"shell": shell.value, "script": text}, [Verbatim(text.rstrip("\n"))], names=[shell.value]
    )
