"""Commands in runbooks and contexts run without a shell. These checks find commands that expect a shell.

`systemctl stop a && systemctl stop b` would pass `&&` to the first program, and the second program would
never run, so that command is refused. A word that could also be an ordinary argument, such as the `;` of
`find -exec`, only gets a warning. `shell_values.py` fills in the placeholders.
"""

from __future__ import annotations

import itertools
import re
import shlex
import shutil
import string
from collections.abc import Collection, Iterator
from typing import Final

from raftctl.errors import CtlError

_WORD: Final = re.compile(
    r"""
    (?: [^\s"'\\]            # an ordinary character
      | \\.                  # an escaped character
      | "(?:\\.|[^"\\])*"    # text in double quotes, which may have escapes
      | '[^']*'              # text in single quotes
    )+
    """,
    re.DOTALL | re.VERBOSE,
)
"""Matches one word of a command, together with its quotes and backslashes."""
_POSSIBLE_OPERATOR: Final = re.compile(
    r"""
      &&? | \|\|? | \|& | ;;?    # what separates two commands
    | [()]                       # a subshell
    | \#.*                       # a comment
    | \d*(?:<|>).* | &>.*        # a redirection
    """,
    re.DOTALL | re.VERBOSE,
)
"""Matches a word that a shell would not pass to the program. Such a word gets a warning."""
_CERTAIN_OPERATOR: Final = re.compile(
    r"""
      && | \|\| | \|&    # what separates two commands
    | &>.*               # a redirection of both outputs
    | \d*>&\d            # a redirection to a descriptor, as in 2>&1
    | \d*>>?[/~].*       # a redirection to a path, as in >/dev/null
    """,
    re.VERBOSE,
)
"""Operators that no program takes as an argument. A command with such a word is refused."""
_BARE_REDIRECTION: Final = re.compile(r"\d*(?:<|>>?)")
"""Matches `<`, `>`, `2>>` and the like, whose file is the next word."""
_EXPANSION: Final = re.compile(r"\$[A-Za-z_{(]|`")
"""Matches the start of a variable, or of a command whose output a shell would insert."""
_SINGLE_QUOTED: Final = re.compile(r"'[^']*'")
_SHELL_PROGRAMS: Final = frozenset({"ssh", "sh", "bash", "dash", "zsh", "ksh", "fish"})
"""Programs that pass their arguments to a shell, which then expands the arguments."""
REMOTE_SHELL_PROGRAMS: Final = frozenset({"ssh", "autossh", "pdsh", "clush"})
"""Programs that send all following words, including operators, to the shell of another machine."""
_DOUBLED: Final = re.compile(r"\{\{-?\s*(\.[^{}]*|[A-Za-z][A-Za-z0-9_-]*)\s*-?\}\}")
"""A name in doubled braces, as in a Go template: `{{.State}}` or `{{ node }}`."""
_SHELL_HINT: Final = "wrap the whole command in sh -c '…', or for another machine in ssh HOST '…'"


def check_plain(template: str, where: str) -> None:
    """Check a command as it is written, before placeholders are replaced.

    Raises:
        CtlError: `config` if the command certainly needs a shell.
    """
    words = _WORD.findall(template)
    if _has_program_on_new_line(template, words):
        hint = "make each line a step of its own, or write sh -c '…' around all of them"
        raise CtlError("config", f"{where}: the command has several lines, but only one command can be run", hint=hint)
    for word, following in itertools.pairwise([*_local_words(words), ""]):
        if _needs_shell(word, following):
            raise CtlError("config", f"{where}: {word} needs a shell, and commands run without one", hint=_SHELL_HINT)


def _has_program_on_new_line(template: str, words: list[str]) -> bool:
    """Return whether a later line begins with the name of a program, and so is meant as a command of its own."""
    gaps_before_words = _WORD.split(template.strip())
    return any("\n" in gap and shutil.which(word) for gap, word in zip(gaps_before_words, words, strict=False))


def _needs_shell(word: str, following: str) -> bool:
    """Return whether a word is certainly an operator. For `|`, `;` and `>`, only the following word shows that."""
    if (word == "|" or _ends_command(word)) and shutil.which(following):
        return True
    if _BARE_REDIRECTION.fullmatch(word) and following.startswith(("/", "~")):
        return True
    return _CERTAIN_OPERATOR.fullmatch(word) is not None


def split_template(template: str, names: Collection[str], kind: str, where: str, *, is_command: bool = True) -> list[str]:
    """Check a template, and return its words. A text that is no command is one word.

    Args:
        names: The placeholders that the template may use.
        kind: What the error calls a placeholder.
        is_command: False for a text that is never run. Only its placeholders are checked.

    Raises:
        CtlError: `config` if the template is malformed, needs a shell, or has an unknown placeholder.
    """
    if is_command:
        check_plain(template, where)
    try:
        words = shlex.split(template) if is_command else [template]
        for word in words:
            _check_placeholders(word, names, kind, where)
    except ValueError as error:
        raise CtlError("config", f"{where} is not a valid command: {error}", hint="quote it as for a shell") from error
    if not words:
        raise CtlError("config", f"{where} is empty")
    return words


def _check_placeholders(word: str, names: Collection[str], kind: str, where: str) -> None:
    """Refuse each placeholder that is not a plain `{name}` with one of `names`.

    Raises:
        ValueError: The word has malformed braces.
    """
    for _, name, spec, conversion in string.Formatter().parse(word):
        if name is None:  # only literal text
            continue
        if name not in names or spec or conversion:
            known = ", ".join("{" + one + "}" for one in sorted(names))
            raise CtlError("config", f"{where}: unknown {kind} {{{name}}}", hint=f"known {kind}s: {known}")


def doubts_about(template: str, names: Collection[str], where: str) -> Iterator[str]:
    """Yield a warning for each part of a command that may be meant for a shell or a template.

    Args:
        names: The known placeholders.
    """
    words = _WORD.findall(template)
    shell_words = [word for word in _local_words(words) if _POSSIBLE_OPERATOR.fullmatch(word) or _ends_command(word)]
    has_shell = any(word.rpartition("/")[2] in _SHELL_PROGRAMS for word in words)
    if not has_shell:
        shell_words += [word for word in words if _has_expansion(word)]
    if shell_words:
        yield f"{where}: {shell_words[0]} is passed as an argument, as there is no shell; if you want that, put it in single quotes"
    between_words = _WORD.sub("", template.strip())
    if "\n" in between_words:
        yield f"{where}: all lines are run as one command; if you want that, write it on one line"
    yield from _doubts_about_braces(template, names, where)


def _doubts_about_braces(template: str, names: Collection[str], where: str) -> Iterator[str]:
    """Yield a warning for each name in doubled braces that may be meant for a Go template or as a placeholder.

    For example, the program gets `{.State}` for `{{.State}}`, so the warning suggests `{{{{.State}}}}`.
    """
    for doubled in _DOUBLED.finditer(template):
        word = doubled[1].strip()
        if word.startswith(".") or word in names:
            single = "{" + word + "}"
            escaped = "{{" + doubled[0] + "}}"
            yield f"{where}: {doubled[0]} becomes {single}, as a doubled brace stands for one; to keep both, write {escaped}"


def _has_expansion(word: str) -> bool:
    """Return whether a shell would expand a `$` or a backquote in a word. Single quotes prevent that."""
    without_escaped_dollars = word.replace("\\$", "")
    outside_quotes = _SINGLE_QUOTED.sub("", without_escaped_dollars)
    return _EXPANSION.search(outside_quotes) is not None


def _local_words(words: list[str]) -> Iterator[str]:
    """Yield the words up to a program that sends the rest to another machine."""
    return itertools.takewhile(lambda word: word.rpartition("/")[2] not in REMOTE_SHELL_PROGRAMS, words)


def _ends_command(word: str) -> bool:
    """Return whether a word ends with a semicolon that no backslash escapes."""
    return re.search(r"(?<!\\);$", word) is not None


def check_program(word: str, where: str) -> None:
    """Check that a program exists.

    Raises:
        CtlError: `config` if this machine has no such program.
    """
    if shutil.which(word) is None:
        what = f"there is no program {word!r}" if word else "the program has no name"
        raise CtlError("config", f"{where}: {what} on this machine", hint="give its full path, or install it")
