"""One run of the program, from the options before the command to the call of the command."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from typing import Any

from raftctl import signals
from raftctl.advice import Advice, Command
from raftctl.command_table import COMMANDS, FOR_KEYS, Needs, Works, unsupported_options
from raftctl.config.environment import variable_set
from raftctl.config.settings import Engine, Flags
from raftctl.config.warning import warnings_to
from raftctl.deadline import timeout_meaning_of
from raftctl.errors import CtlError, ExitCode
lazy from raftctl.actions.recording import recorded
lazy from raftctl.session import Session


class TypedNode(str):
    """A node as it was typed, which is converted to an id only when the command is called.

    The parser cannot do that, because only the session knows whether the cluster is etcd, whose members have names.
    """

    __slots__ = ()


class Invocation:
    """The options that were parsed so far, and their session.

    Options may stand before and after the command. The parser passes each group to `begin`, and then the command to `call`.

    Args:
        dispatch: Parses a command line and calls its command.
    """

    def __init__(
        self, dispatch: Callable[[Invocation, Sequence[str]], int] | None = None, flags: Flags | None = None
    ) -> None:
        self._dispatch = dispatch
        self._flags = flags or Flags()
        self._session: Session | None = None
        self._variables = ExitStack()

    @property
    def session(self) -> Session:
        """The session of the command. Help and most completions need none, and so load no client and no rules."""
        self._session = self._session or Session(self._flags)
        return self._session

    def begin(self, flags: Flags) -> None:
        """Add parsed options, which take precedence. A session of the earlier options is dropped."""
        self._flags = flags.over(self._flags)
        self._session = None
        if flags.config is not None:  # as a variable, it also reaches a raftctl that a runbook starts
            self._variables.enter_context(variable_set("CONFIG", str(flags.config)))

    def close(self) -> None:
        if self._session is not None:
            self._session.close()
        self._variables.close()

    def run_nested(self, command: Command, flags: Flags) -> tuple[Session, CtlError | None]:
        """Run another command as if it had been typed after `flags`. Return that command's session and error."""
        assert self._dispatch is not None, "only a command runs another one"
        with closing(Invocation(self._dispatch, flags)) as nested, signals.restored():
            try:
                code = self._dispatch(nested, command.argv[1:])
            except CtlError as error:
                return nested.session, error
            nested.session.exit_code = ExitCode(code)
            return nested.session, None

    def call(self, path: str, function: Callable[..., None], values: Mapping[str, Any]) -> None:
        """Run the command that has the name `path` in the table of commands."""
        session = self.session
        session.settings.check()
        session.run_nested = self.run_nested
        session.timeout_meaning = timeout_meaning_of(function)
        session.command = path.removeprefix("explain ").removeprefix("trigger ")
        session.output.reports_change = COMMANDS[path].changes
        if path.startswith("explain "):
            session.only_explain()
        signals.allow_interrupts()

        def with_node_ids(value: object) -> object:
            if isinstance(value, list):
                return list(map(with_node_ids, value))
            return _node_id(session, path, value) if isinstance(value, TypedNode) else value

        with warnings_to(session.output.warn), recorded(session):
            given_options = [name for name, value in values.items() if value not in (None, False)]
            _check_engine(session, given_options)
            function(session, **{name: with_node_ids(value) for name, value in values.items()})
            session.output.note_second_try()
            session.update_context()
        signals.ignore_all()


def _node_id(session: Session, path: str, typed: str) -> int:
    """Return the id of a typed node. If the word is no node, it may be a key for another tool's command of this name."""
    try:
        return session.node_id(typed)
    except CtlError as error:
        if error.code == "usage" and session.settings.engine is not Engine.ETCD:
            error.add_hint(FOR_KEYS.get(path, ""))
        raise


def _check_engine(session: Session, given: Sequence[str]) -> None:
    """Refuse a command that only etcd has, and check the options that only one engine has.

    `given` has the names of the options with a value.

    The engine is looked up only if it matters, because some commands must work without a valid context. For
    the same reason, a command that only raft_engine has is not refused here, but when it asks for a client.
    """
    etcd = COMMANDS[session.command].etcd or Works()  # how the command differs on etcd
    is_only_for_etcd = bool(etcd.instead_on_raft)
    if is_only_for_etcd and session.settings.engine is not Engine.ETCD:
        raise CtlError("not_supported", "this command is for etcd clusters", hint=etcd.instead_on_raft)
    for name in given:
        if name in etcd.lacks or name in etcd.adds:
            _check_engine_has_option(session, name)


def _check_engine_has_option(session: Session, name: str) -> None:
    """Refuse an option that the cluster's engine does not have. A harmless option only gets a warning."""
    on_etcd = session.settings.engine is Engine.ETCD
    unsupported = unsupported_options(session.command, on_etcd=on_etcd).get(name)
    if unsupported is None:
        return
    message = f"--{name.replace('_', '-')} does not work on {'etcd' if on_etcd else 'raft_engine'}"
    if unsupported.code is None:
        session.output.warn(message, unsupported.hint)
        return
    error = CtlError(unsupported.code, message, hint=unsupported.hint)
    is_runbook = Needs.LOCK in COMMANDS[session.command].needs
    if is_runbook:  # scripts read these fields in each error of a runbook
        commands = error.hint.commands
        first_command = Advice(commands[0]) if commands else None
        error.fields = {"run": None, "step": None, "retry": False, "next_commands": [], "next": first_command}
    raise error
