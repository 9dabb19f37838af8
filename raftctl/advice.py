"""Advice as a value: what a person should do next, in steps.

A recommended command must reach the same cluster as the command that recommends it, must be checked
against the rules that would refuse it, and must stay on one line. None of that can be done reliably
to a command that is written into a sentence, because a file name or a key may look like a command
too. So a command is a `Command` until `Output` prints it, and text is never searched or rewritten.

    Advice("start its process", "if its machine is gone", Command("replace-node", 3, with_=URL))

    hint: start its process
          if its machine is gone: raftctl -c prod replace-node 3 --with URL
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple, Self

from raftctl.text import command_line, quoted


class Placeholder(str):
    """An argument that the reader has to fill in."""

    __slots__ = ()


COMMAND, DIR, FILE, HOST, KEY, N, NAME, NODE, REPORT, RUN, URL = map(
    Placeholder, ["COMMAND", "DIR", "FILE", "HOST", "KEY", "N", "NAME", "NODE", "REPORT", "RUN", "URL"]
)


class Command:
    """A command line of raftctl: `Command("member remove", 4, dry_run=True)`.

    Args:
        path: The name of the command, as in the table of commands.
        arguments: The positional arguments, unquoted.
        options: `to=3` is `--to 3`, `o="json"` is `-o json`, and `with_=…` is `--with …`. True is a
            flag, a list repeats the option, and None or False leaves the option out.
    """

    program = "raftctl"
    is_automatic = False
    takes_over_run = False
    input_file = output_file = ""
    cluster_options: Mapping[str, object] = {}

    def __init__(self, path: str, *arguments: object, **options: object) -> None:
        self.path = path
        self.arguments = arguments
        self.options = options

    def _copy_with(self, **fields: object) -> Self:
        changed = copy.copy(self)
        vars(changed).update(fields)
        return changed

    def with_options(self, /, **options: object) -> Self:
        """Return the command with further options."""
        return self._copy_with(options=self.options | options)

    def automatic(self) -> Self:
        """Return the command, marked as one that `doctor --fix` may run."""
        return self._copy_with(is_automatic=True)

    def by_hand(self) -> Self:
        """Return the command without the mark of `automatic`."""
        return self._copy_with(is_automatic=False)

    def taking_over(self) -> Self:
        """Return the command, marked as one that finishes a run. Rules that the run itself broke do not
        refuse the command.
        """
        return self._copy_with(takes_over_run=True)

    def into(self, file: str) -> Self:
        """Return the command with its standard output redirected to a file."""
        return self._copy_with(output_file=file)

    def reading(self, file: str) -> Self:
        """Return the command with its standard input redirected from a file."""
        return self._copy_with(input_file=file)

    def on_cluster(self, options: Mapping[str, object]) -> Self:
        """Return the command with the options that choose a cluster. The command's own options take precedence."""
        if self._has_option("c"):  # the command names its own context, and must not get the credentials of another
            return self
        return self._with_missing(options)

    def with_config(self, file: object) -> Self:
        """Return the command with the configuration file in which its context is found. None adds nothing."""
        return self._with_missing({"config": file})

    def _has_option(self, name: str) -> bool:
        return bool(self.options.get(name) or self.cluster_options.get(name))

    def _with_missing(self, options: Mapping[str, object]) -> Self:
        added = {name: value for name, value in options.items() if not self._has_option(name)}
        return self._copy_with(cluster_options={**self.cluster_options, **added})

    @property
    def argv(self) -> list[str]:
        """The argument list, beginning with the program."""
        arguments = [str(one) for one in self.arguments]
        options = _words(self.options)
        if any(one.startswith("-") and one != "-" for one in arguments):  # an argument would be taken for an option
            rest = [*options, "--", *arguments]
        elif "config" in self.options:  # by convention, `raft-engine` gets --config before its arguments
            rest = [*options, *arguments]
        else:
            rest = [*arguments, *options]
        return [*self.program.split(), *_words(self.cluster_options), *self.path.split(), *rest]

    def __str__(self) -> str:
        line = command_line(self.argv)
        if self.input_file:
            line += f" < {quoted(self.input_file)}"
        if self.output_file:
            line += f" > {quoted(self.output_file)}"
        return line

    def __repr__(self) -> str:
        return f"<{self!s}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Command) and self.argv == other.argv

    def __hash__(self) -> int:
        return hash(tuple(self.argv))


class TypedCommand(Command):
    """The command line that is being run, with all its options.

    Attributes:
        needs: What the printed line lacks, and the reader must supply again, such as "the same input".
    """

    needs: tuple[str, ...] = ()

    def with_options(self, /, **options: object) -> Self:
        """Return the command with further options at its end."""
        kept = {name: value for name, value in self.options.items() if name not in options}
        return self._copy_with(options=kept | options)

    def without_arguments(self) -> Self:
        """Return the command with only its options."""
        return self._copy_with(arguments=())

    def on_cluster(self, options: Mapping[str, object]) -> Self:
        """Return the command with the options that were not typed. They belong to its own context."""
        return self._with_missing(options)


class EngineCommand(Command):
    """A command line of `raft-engine`, which is typed on the machine of a node."""

    program = "raft-engine"


class OtherCommand(Command):
    """A command line of another program, for tasks that our programs do not cover: `OtherCommand("chmod", 600, path)`."""

    program = ""


class Words(OtherCommand):
    """A finished argument list, whose options are among its arguments: `Words("", "sudo", "-u", …)`."""

    @property
    def argv(self) -> list[str]:
        return [str(one) for one in self.arguments]


def _words(options: Mapping[str, object]) -> list[str]:
    words = []
    for name, given in options.items():
        flag = f"-{name}" if len(name) == 1 else f"--{name.rstrip('_').replace('_', '-')}"
        values = given if isinstance(given, list) else [given]
        for value in values:
            if value is True:
                words.append(flag)
            elif value is not None and value is not False:
                words += [flag, str(value)]
    return words


class Step(NamedTuple):
    """One line of advice: a sentence, a command, or a command with the words that introduce it."""

    text: str
    command: Command | None = None

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.text, str(self.command or ""))))


class Advice:
    """Steps in the order in which to try them, the likeliest first. Advice without steps is false.

    Args:
        parts: A sentence directly before a `Command` introduces that command, and is printed with a
            colon on the same line. Any other sentence or command is a step of its own. The steps of
            another `Advice` are taken over unchanged. Empty parts are left out.
    """

    __slots__ = ("steps",)

    def __init__(self, *parts: Hint | Step | None) -> None:
        steps: list[Step] = []
        previous: Hint | Step | None = None
        for part in parts:
            if isinstance(part, Command) and isinstance(previous, str) and previous:
                steps[-1] = Step(previous, part)  # the command joins the step of the sentence before it
            else:
                steps += _steps_of(part)
            previous = part
        self.steps: tuple[Step, ...] = tuple(steps)

    @property
    def commands(self) -> list[Command]:
        return [step.command for step in self.steps if step.command is not None]

    def under(self, condition: str) -> Advice:
        """Return the advice with words before its first step, such as "once there is a quorum"."""
        if not self.steps:
            return Advice()
        first, *rest = self.steps
        text = ": ".join(filter(None, (condition, first.text)))
        return Advice(Step(text, first.command), *rest)

    def with_commands(self, change: Callable[[Command], Command]) -> Advice:
        """Return the advice with each command replaced by `change(command)`."""
        return Advice(*(Step(text, None if command is None else change(command)) for text, command in self.steps))

    def __str__(self) -> str:
        """Return all steps on one line, as in JSON. Only `Output` adds the options that choose the cluster."""
        return "; ".join(map(str, self.steps))

    def __repr__(self) -> str:
        return f"Advice({str(self)!r})"

    def __bool__(self) -> bool:
        return bool(self.steps)

    def __contains__(self, text: str) -> bool:
        return text in str(self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Advice) and self.steps == other.steps

    def __hash__(self) -> int:
        return hash(self.steps)


type Hint = Advice | Command | str
"""What is accepted as advice. A string is a sentence, and never contains a command of ours."""


def _steps_of(part: Hint | Step | None) -> tuple[Step, ...]:
    if isinstance(part, Advice):
        return part.steps
    if isinstance(part, Command):
        return (Step("", part),)
    if not part:
        return ()
    return (Step(part),) if isinstance(part, str) else (part,)


class Labelled(NamedTuple):
    """Advice in a view, after a label such as `"  undo:  "`. Further steps are aligned below the first."""

    label: str
    hint: Hint


def see(path: str, *arguments: object, **options: object) -> Advice:
    """Return the advice to look at the output of a command."""
    return Advice("see", Command(path, *arguments, **options))


NO_ADVICE: Final = Advice()
