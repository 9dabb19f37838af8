"""Fills the placeholders of a command, so that no value becomes a command of its own.

A command runs without a shell, but `ssh` and `sh -c` pass their arguments to a shell. Such arguments are a *script*.
What becomes of a value in a script depends on where its placeholder stands, and on whose command it is:

    the placeholder stands    a driver's command (`fill`)         a runbook's command (`fill_parameters`)
    outside quotes            quoted as one word                  split into words, as at a prompt
    inside quotes             escaped for these quotes            escaped for these quotes
    where two shells read it  special characters become `_`       special characters are refused
    as the whole script       quoted as one word                  run as a script

"As at a prompt" means that `curl vim` is two packages, and that `~` and `*` are expanded. A word that could begin
another command is quoted. So only a parameter that is the whole script can add commands of its own.

Two shells read a value in `ssh HOST sh -c '… {name}'`: the login shell of the host, and then `sh`. That row also covers
scripts whose quoting this module cannot follow (see `_NESTED`).

Source: POSIX.1-2017, Shell Command Language, 2.2 (quoting).
"""

from __future__ import annotations

import re
import shlex
import string
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from raftctl.errors import CtlError
from raftctl.runbook.shell_syntax import REMOTE_SHELL_PROGRAMS

_SHELLS: Final = frozenset({"sh", "bash", "dash", "zsh", "ksh"})
_TAKES_SCRIPT: Final = _SHELLS | {"su", "runuser", "flock"}
"""Programs that pass the argument of `-c` to a shell."""
_SCRIPT_OPTION: Final = re.compile(r"-[A-Za-z]*c|--command")
"""Matches `--command`, `-c`, or a group of options that ends in `c`, such as `-ec`."""
_STARTS_SHELL: Final = _SHELLS | REMOTE_SHELL_PROGRAMS | {"fish", "csh", "tcsh", "su", "runuser", "eval"}
"""Programs and builtins that make a shell read their arguments once more."""
_ANY_SHELL_STARTER: Final = "|".join(sorted(_STARTS_SHELL))
_NESTED: Final = re.compile(
    rf"""
      \$['(]                                            # $'…', which has its own escapes, or $(…)
    | `                                                 # the older form of $(…)
    | <<                                                # a here-document
    | (?<!\S)\#                                         # a comment, in which quotes mean nothing
    | (?<![\w.-]) (?:{_ANY_SHELL_STARTER}) (?![\w.-])   # such a program, but not as a part of a longer name
    | \bflock \s.*\s (?:-c|--command) \s                # flock, which starts a shell only with this option
    """,
    re.VERBOSE,
)
"""Matches constructs inside which a value is read by two shells, or by different quoting rules."""
_HARMLESS: Final = re.compile(r"(?!-)[\w .:@%+=,/-]*")
"""Matches a whole value that does not look like an option, and has only spaces and characters that a shell leaves alone."""
_INTERPRETED: Final = re.compile(r"^-|[^\w .:@%+=,/-]")
"""Matches each character that keeps a value from being `_HARMLESS`."""
_SPECIAL_IN_DOUBLE: Final = re.compile(r'([\\"$`])')
"""Matches each character that needs a backslash inside double quotes."""
_SAFE_WORD: Final = re.compile(r"[\w.:@%+=,/~*?\[\]$-]*")
"""Matches a word in which a shell may expand file names and variables, but finds no command."""
_PLACEHOLDER: Final = re.compile(r"\{\w[\w-]*\}")
_SSH_OPTION_WITH_VALUE: Final = re.compile(r"-[A-Za-z]*[BbcDEeFIiJLlmOopQRSWw]")
"""Options of ssh whose value is the next word."""


def fill_parameters(words: Sequence[str], values: Mapping[str, object], where: str) -> list[str]:
    """Return the words of a runbook's command with its parameters.

    Raises:
        CtlError: `config` if two shells would read a value and interpret it.
    """
    filled = _fill_words(words, values, lambda script: _ParameterQuoter(script, where))
    if _is_whole_ssh_script_a_parameter(words):
        unquoted_script = words[-1].format_map(values)
        return [*filled[:-1], unquoted_script]
    return filled


def _is_whole_ssh_script_a_parameter(words: Sequence[str]) -> bool:
    """Return whether the command has the form `ssh [OPTIONS] HOST {script}`."""
    remote_command = _remote_command(words)
    return len(remote_command) == 1 and _PLACEHOLDER.fullmatch(remote_command[0]) is not None


def fill(words: Sequence[str], values: Mapping[str, object]) -> list[str]:
    """Return the words of a driver's command with their values.

    Raises:
        KeyError: A placeholder has no value.
    """
    return _fill_words(words, values, _DriverQuoter)


def _fill_words(words: Sequence[str], values: Mapping[str, object], quoter_of_script: Callable[[str], _Quoter]) -> list[str]:
    """Fill in the values. They are quoted in the words that a shell will read, and in no others."""
    remote_from = _first_joined_word(words)
    filled: list[str] = []

    for at, word in enumerate(words[:remote_from]):
        if _is_script(words, at):
            quoter = quoter_of_script(word)
            filled.append(quoter.fill(word, values))
        else:
            filled.append(word.format_map(values))

    # The remote words form one script, so a quote that one word opens is still open in the next.
    remote_words = words[remote_from:]
    remote_quoter = quoter_of_script(" ".join(remote_words))
    for word in remote_words:
        # ssh joins the words with spaces. The quoter gets that space too, because a backslash at the end of a word
        # escapes the space, and not the next word.
        with_space = remote_quoter.fill(word + " ", values)
        filled.append(with_space[:-1])
    return filled


def _program_name(word: str) -> str:
    """Return a word without its directory: `sh` for `/bin/sh`."""
    return word.rpartition("/")[2]


def _first_joined_word(words: Sequence[str]) -> int:
    """Return the position after a program such as `ssh`, or the number of words if there is no such program.

    Such a program joins all following words with spaces, so these words must be quoted as one script.
    """
    for at, word in enumerate(words):
        if _program_name(word) in REMOTE_SHELL_PROGRAMS:
            return at + 1
    return len(words)


def _is_script(words: Sequence[str], at: int) -> bool:
    """Return whether the word at a position is the script of a program such as `sh -c`."""
    # Any earlier word may be the program, as in `sudo -u raft /bin/sh -c SCRIPT`.
    programs = [_program_name(word) for word in words[:at]]
    if _TAKES_SCRIPT.isdisjoint(programs):
        return False
    if _SCRIPT_OPTION.fullmatch(words[at - 1]) or words[at].startswith("--command="):
        return True
    # A shell also accepts further options between `-c` and its script.
    shell_positions = [position for position, name in enumerate(programs) if name in _SHELLS]
    return any(_script_of_shell(words, shell_at) == at for shell_at in shell_positions)


def _script_of_shell(words: Sequence[str], shell_at: int) -> int | None:
    """Return the position of a shell's script, or None if the shell has no option `c`.

    The script is the first word after all options, wherever `c` stands among them, as in `bash -ce -o pipefail SCRIPT`.
    """
    has_script = False
    at = shell_at + 1
    while at < len(words) and words[at].startswith(("-", "+")):
        option = words[at]
        at += 1
        if option.startswith("--"):
            continue  # the letters of a long option are no options of their own
        if "c" in option:
            has_script = True
        at += option.lower().count("o")  # each `-o` or `-O` takes the name of a setting as a further word
    return at if has_script else None


def check_harmless(value: str, what: str, where: str) -> None:
    """Check text that a node sent, because the text may reach a shell that raftctl does not know of.

    Raises:
        CtlError: `config` if the text has characters that a shell interprets, or looks like an option.
    """
    if _HARMLESS.fullmatch(value) is None:
        message = f"{where}: {what} {value!r} has characters that a shell interprets"
        raise CtlError("config", message, hint="write the value into the command instead of the placeholder")


def _remote_command(words: Sequence[str]) -> Sequence[str]:
    """Return the words that follow `ssh`, its options and the host."""
    programs = [_program_name(word) for word in words]
    at = programs.index("ssh") + 1 if "ssh" in programs else len(words)
    while at < len(words) and words[at].startswith("-"):
        at += 2 if _SSH_OPTION_WITH_VALUE.fullmatch(words[at]) else 1
    return words[at + 1 :]  # `at` is the position of the host


class _Quoter(ABC):
    """Quotes the values in one script. It follows the script's quotes as a shell does, so `fill` needs the parts in order."""

    def __init__(self, text: str) -> None:
        self._is_quoting_known = _NESTED.search(text) is None
        self._open_quote = ""
        """The quote character that is open at this point of the script, or an empty string."""

    def fill(self, part: str, values: Mapping[str, object]) -> str:
        filled = ""
        for literal, name, _, _ in string.Formatter().parse(part):
            self._follow_quotes(literal)
            filled += literal
            if name is not None:
                filled += self._quoted(name, str(values[name]))
        return filled

    def _follow_quotes(self, text: str) -> None:
        """Update the quoting state with literal text of the script."""
        letters = iter(text)
        for letter in letters:
            if letter == "\\" and self._open_quote != "'":
                escaped = next(letters, None)  # skipped, because an escaped quote opens and closes nothing
                if escaped is None:  # a trailing backslash would escape the first character of the value
                    self._is_quoting_known = False
            elif letter == self._open_quote:
                self._open_quote = ""
            elif letter in "'\"" and not self._open_quote:
                self._open_quote = letter

    def _quoted(self, name: str, value: str) -> str:
        if not self._is_quoting_known:
            return self._for_two_shells(name, value)
        match self._open_quote:
            case "'":
                # Nothing can be escaped in single quotes. So close them, add a ' in double quotes, and open them again.
                return value.replace("'", "'\"'\"'")
            case '"':
                return _SPECIAL_IN_DOUBLE.sub(r"\\\1", value)
            case _:
                return self._outside_quotes(value)

    @abstractmethod
    def _for_two_shells(self, name: str, value: str, /) -> str:
        """Return the text for a placeholder whose value no quoting is known to protect."""

    @abstractmethod
    def _outside_quotes(self, value: str) -> str:
        """Return the text for a placeholder that stands outside quotes."""


class _DriverQuoter(_Quoter):
    """Quotes the values in a driver's script. A value that cannot be quoted is altered."""

    def _for_two_shells(self, _name: str, value: str) -> str:
        return _INTERPRETED.sub("_", value)

    def _outside_quotes(self, value: str) -> str:
        return shlex.quote(value)


class _ParameterQuoter(_Quoter):
    """Quotes the operator's parameters in a runbook's script. They are split into words, and refused instead of altered."""

    def __init__(self, text: str, where: str) -> None:
        super().__init__(text)
        self._where = where
        self._is_one_parameter = _PLACEHOLDER.fullmatch(text) is not None
        """Whether the script is one parameter, as in `sh -c {script}`. That parameter runs as it was given.

        This is false for `ssh HOST {script}`, where `text` includes the host. `fill_parameters` handles that form.
        """

    def _for_two_shells(self, name: str, value: str) -> str:
        # An operator may mean a parameter as an option, so leading dashes are allowed.
        if found := _INTERPRETED.search(value.lstrip("-")):
            raise CtlError(
                "config",
                f"{self._where}: {{{name}}} passes through two shells, which would interpret {found[0]!r} in {value!r}",
                hint="put the inner command into a script on that machine, and let ssh run the script directly",
            )
        return value

    def _outside_quotes(self, value: str) -> str:
        if self._is_one_parameter:
            return value
        return " ".join(word if _SAFE_WORD.fullmatch(word) else shlex.quote(word) for word in value.split(" "))
